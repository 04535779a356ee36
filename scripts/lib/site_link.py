"""The link to a site whose nodes run in another network namespace (Linux only).

Usage: site_link.py SITE_PID ROUND_TRIP_MS PORT...

Listens on each loopback port here, and relays with a delay to the same port in the namespace of SITE_PID, so the nodes
are found at the addresses that they advertise. Traffic within the site does not pass through it: SIGSTOP of this
process is a partition between the sites. Prints `ready:` once it listens.
"""

import ctypes
import os
import socket
import sys

from delaying_proxy import serve


def main(site_pid: str, round_trip_ms: str, *ports: str) -> None:
    listeners = {socket.create_server(("127.0.0.1", int(port))): int(port) for port in ports}
    # The listeners stay in the namespace in which they were made.
    if ctypes.CDLL(None, use_errno=True).setns(os.open(f"/proc/{site_pid}/ns/net", os.O_RDONLY), 0) != 0:
        raise OSError(ctypes.get_errno(), "cannot enter the site's network namespace")
    print("ready:", flush=True)
    serve(listeners, float(round_trip_ms) / 2000, None)


if __name__ == "__main__":
    if len(sys.argv) < 4:
        raise SystemExit(__doc__)
    main(*sys.argv[1:])
