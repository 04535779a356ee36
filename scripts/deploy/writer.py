"""Writes through a gateway while the cluster changes, and checks that every acknowledged write can be read."""

import http.client
import random
import ssl
import threading
import time
from collections.abc import Callable

from containers import Failure, eventually

PREFIXES = [f"w{number:02}" for number in range(40)]


def request(address: str, tls: ssl.SSLContext | None, key: str, value: str | None = None) -> tuple[int, str]:
    """Reads a key, or writes `value`. The status is 0 if the gateway does not answer."""
    connection = http.client.HTTPConnection(address, 8080, timeout=30)
    try:
        connection.connect()
        if tls:
            connection.sock = tls.wrap_socket(connection.sock, server_hostname="db-gateway")
        connection.request("GET" if value is None else "PUT", f"/kv/{key}", value)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)
    finally:
        connection.close()


class Writer:
    """The value of each key is the key itself."""

    def __init__(self, resolve: Callable[[], str], tls: ssl.SSLContext | None) -> None:
        self.resolve, self.tls = resolve, tls
        self.acknowledged: list[str] = []
        self.failed, self.longest_pause = 0, 0.0
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.keep_writing, daemon=True)
        self.thread.start()

    def keep_writing(self) -> None:
        choices, last = random.Random(0), time.monotonic()
        for number in range(1_000_000):
            key = f"{PREFIXES[len(self.acknowledged) % len(PREFIXES)]}-{number}"
            if self.succeeds(key, key, (204, "")):
                self.acknowledged.append(key)
                self.longest_pause, last = max(self.longest_pause, time.monotonic() - last), time.monotonic()
                earlier = choices.choice(self.acknowledged)
                self.succeeds(earlier, None, (200, earlier))
            if self.stopped.wait(0.1):
                return

    def succeeds(self, key: str, value: str | None, expected: tuple[int, str]) -> bool:
        answer = request(self.resolve(), self.tls, key, value)
        if answer != expected and answer[0] not in (0, 503, 504):
            raise Failure(f"key {key}: expected {expected}, got {answer}")
        self.failed += answer != expected
        return answer == expected

    def await_progress(self) -> None:
        """Waits for a write to every region."""
        goal = len(self.acknowledged) + len(PREFIXES)
        eventually("the writer", lambda: len(self.acknowledged) > goal)

    def check(self, acknowledged: list[str], stored: dict[str, str]) -> None:
        lost = [key for key in acknowledged if stored.get(key) != key]
        print(f"writer: {len(lost)} of {len(acknowledged)} acknowledged writes lost; in this step {self.failed} "
              f"requests failed, and the longest pause was {self.longest_pause:.1f} s")
        self.failed, self.longest_pause = 0, 0.0
        if lost:
            raise Failure(f"acknowledged writes were lost: {lost[:10]}")
