"""A client that repeatedly connects over TLS, sends one PING and disconnects.

    handshakes.py PORT full|resumed COUNT CONNECTIONS

Prints one JSON object: rps, p50_ms, p99_ms. A handshake costs a client more than a server, so `rps` may be the client's
limit; the server's follows from its CPU time. To be cheaper, the client does not verify the certificate.
"""

import concurrent.futures
import json
import socket
import ssl
import sys
import time


def visit(port: int, context: ssl.SSLContext, count: int, resumes: bool) -> list[float]:
    """Makes `count` connections in sequence; returns the seconds that each took."""
    latencies, session = [], None
    for _ in range(count):
        began = time.perf_counter()
        plain = socket.create_connection(("127.0.0.1", port), 10)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with context.wrap_socket(plain, session=session) as link:
            link.sendall(b"PING\r\n")
            if link.recv(64) != b"+PONG\r\n":
                raise SystemExit("no PONG")
            if session and not link.session_reused:
                raise SystemExit("a session was not resumed")
            session = link.session if resumes else None
        latencies.append(time.perf_counter() - began)
    return latencies


def main(port: int, resumes: bool, count: int, connections: int) -> dict[str, float]:
    """Runs the load; returns the figures."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    began = time.perf_counter()
    with concurrent.futures.ThreadPoolExecutor(connections) as pool:
        parts = [pool.submit(visit, port, context, (count + index) // connections, resumes) for index in range(connections)]
        latencies = sorted(seconds for part in parts for seconds in part.result())
    return {"rps": count / (time.perf_counter() - began), "p50_ms": latencies[count // 2] * 1000,
            "p99_ms": latencies[count * 99 // 100] * 1000}


if __name__ == "__main__":
    print(json.dumps(main(int(sys.argv[1]), sys.argv[2] == "resumed", int(sys.argv[3]), int(sys.argv[4]))))
