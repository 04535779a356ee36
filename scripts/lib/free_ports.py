"""free_ports.py PORT...: for each argument, prints the first free loopback port from that number on. 0 is any port."""

import errno
import socket
import sys

PORT_MAX = 65535


def reserve(first: int) -> socket.socket:
    listener = socket.socket()
    # As the servers do, so that the closed connections of an earlier run do not count.
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    for port in [*range(first, PORT_MAX + 1), 0]:
        try:
            listener.bind(("127.0.0.1", port))
            break
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise SystemExit(f"cannot listen on port {port}: {error.strerror}") from error
    listener.listen()
    return listener


if __name__ == "__main__":
    listeners = [reserve(int(port)) for port in sys.argv[1:]]
    print(*(listener.getsockname()[1] for listener in listeners))
