package main

import "fmt"

// group names four keys. HTTP reaches the plain keys a and b, Redis its keys c and d, and client-go all of them.
type group int

const firstRedisKey = 2

// The stored form of strings in the first Redis database that is used; see spaces/src/lib.rs.
const (
	redisKeyPrefix = "\xffNK\x02\x00\x00\x00\x01"
	redisKeySuffix = "\x00\x00"
	redisValueHead = "\x10\x00"
)

var regionBounds = [][]byte{[]byte("b"), []byte("c"), []byte(redisKeyPrefix + "d")}

// name is a key as a gateway takes it. Each key has its own region, but every fifth group has two keys in each of two.
func (g group) name(key int) string {
	region := key
	if g%5 == 4 {
		region -= key % 2
	}
	return fmt.Sprintf("%c-%d-%d", 'a'+region, g, key)
}

func (g group) storedKey(key int) []byte {
	if key < firstRedisKey {
		return []byte(g.name(key))
	}
	return []byte(redisKeyPrefix + g.name(key) + redisKeySuffix)
}

func valueHead(key int) string {
	if key < firstRedisKey {
		return ""
	}
	return redisValueHead
}
