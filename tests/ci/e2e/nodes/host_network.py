"""A server that answers with its client's address, and the ways in which a hostNetwork pod may use a socket to reach it."""

import ctypes
import errno
import os
import select
import signal
import socket
import struct
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from socket import AF_INET, AF_INET6, SOCK_DGRAM, SOCK_STREAM, SOL_SOCKET

PORT = 7000
libc = ctypes.CDLL(None, use_errno=True)


def serve():
    udp = socket.socket(AF_INET6, SOCK_DGRAM)
    udp.bind(("::", PORT))
    tcp = socket.create_server(("::", PORT), family=AF_INET6, dualstack_ipv6=True)
    while True:
        if udp in select.select([tcp, udp], [], [])[0]:
            peer = udp.recvfrom(100)[1]
            udp.sendto(peer[0].encode(), peer)
        else:
            client, peer = tcp.accept()
            client.send(peer[0].encode())
            client.close()


def new(kind=SOCK_STREAM, family=AF_INET):
    made = socket.socket(family, kind)
    for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
        made.setsockopt(SOL_SOCKET, option, struct.pack("ll", 3, 0))
    return made


@contextmanager
def fails(number):
    found = None
    try:
        yield
    except OSError as error:
        found = error.errno
    assert found == number, found


def reach(*hosts):
    """Prints the source addresses that the servers saw."""
    seen = set()
    for host in hosts:
        found = socket.getaddrinfo(host, PORT, type=SOCK_STREAM)
        for family, _, _, _, to in found:
            stream, connected, plain, message = (new(kind, family) for kind in [SOCK_STREAM] + 3 * [SOCK_DGRAM])
            stream.connect(to)
            connected.connect(to)
            connected.send(b"?")
            plain.bind(("", 0))  # As musl's resolver does.
            plain.sendto(b"?", to)
            message.sendmsg([b"?"], [], 0, to)
            assert plain.recvfrom(100)[1] == to
            seen |= {one.recv(100).decode().removeprefix("::ffff:") for one in (stream, connected, message)}
    print(*sorted(seen))


def settings_and_duplicates_survive(to):
    one = new()
    options = [(SOL_SOCKET, socket.SO_RCVBUF), (socket.SOL_TCP, socket.TCP_NODELAY), (socket.SOL_TCP, socket.TCP_KEEPIDLE)]
    for option in options:
        one.setsockopt(*option, 9000)
    one.bind((os.environ["HOST_IP"], 0))
    other = one.dup()
    other.set_inheritable(True)

    def settings():
        flags = [(each.get_inheritable(), os.get_blocking(each.fileno()), each.getsockname()[1]) for each in (one, other)]
        return flags, [one.getsockopt(*option) for option in options]

    before = settings()
    one.connect(to)
    assert settings() == before
    assert other.recv(100)


def epoll_entries_survive(to):
    with select.epoll() as epoll:
        # The redirector has descriptors of its own under the first of these numbers.
        for one in [new() for _ in range(16)]:
            one.setblocking(False)
            epoll.register(one, select.EPOLLIN | select.EPOLLET)
            assert one.connect_ex(to) == errno.EINPROGRESS
            assert epoll.poll(3) == [(one.fileno(), select.EPOLLIN)]
            epoll.unregister(one)


def sockets_return_to_the_host(to):
    server, one = socket.create_server(("127.0.0.1", 0)), new()
    with fails(errno.ECONNREFUSED):
        one.connect((to[0], 1))
    one.connect(server.getsockname())
    with fails(errno.EISCONN):
        one.connect(to)


def a_udp_server_stays_on_the_host(to):
    server, client = new(SOCK_DGRAM), new(SOCK_DGRAM)
    server.bind(("", 7001))
    with fails(errno.ENETUNREACH):
        server.sendto(b"?", to)
    for address in ("127.0.0.1", os.environ["HOST_IP"]):
        client.sendto(b"?", to)
        assert client.recv(100)
        client.sendto(b"here", (address, 7001))
        assert server.recv(100) == b"here"
    server = new(SOCK_DGRAM)
    server.bind(("", 0))
    for port in (PORT, 53, PORT):
        client.sendto(b"here", ("127.0.0.1", server.getsockname()[1]))
        assert server.recv(100) == b"here"
        with fails(errno.ENETUNREACH):
            server.sendto(b"?", (to[0], port))


def the_kernel_judges_bad_calls(to):
    one, address = new(), struct.pack("H", AF_INET) + struct.pack("!H4s8x", PORT, socket.inet_aton(to[0]))
    for fd, pointer, error in [(-1, address, errno.EBADF), (1, address, errno.ENOTSOCK), (one.fileno(), None, errno.EFAULT)]:
        assert (libc.connect(fd, pointer, 16), ctypes.get_errno()) == (-1, error)


def threads_connect_under_signals(to):
    def connect(_):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
        with socket.socket() as one:
            one.connect(to)
            return one.recv(100)

    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.siginterrupt(signal.SIGALRM, False)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
    signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)
    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(connect, range(200)))
    signal.setitimer(signal.ITIMER_REAL, 0)


def habits(host):
    assert libc.prctl(4, 0, 0, 0, 0) == 0  # PR_SET_DUMPABLE
    to = (host, PORT)
    settings_and_duplicates_survive(to)
    epoll_entries_survive(to)
    sockets_return_to_the_host(to)
    a_udp_server_stays_on_the_host(to)
    the_kernel_judges_bad_calls(to)
    threads_connect_under_signals(to)
    for _ in range(600):
        os.dup(1)
    epoll_entries_survive(to)
    settings_and_duplicates_survive(to)


{"serve": serve, "reach": reach, "habits": habits}[sys.argv[1]](*sys.argv[2:])
