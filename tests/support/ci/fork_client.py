"""Asks a fork server for a process. As a script, it stands in for the program, and ends with its exit code.

    python fork_client.py SOCKET ARGUMENT...

The client sends one request with its open files. The server answers with the process id, and later with the exit
code.
"""

import marshal
import os
import socket
import sys


def request_process(address, arguments, folder, environment, files):
    """Returns the connection and the process id. `files` maps the child's descriptors to those of this process."""
    with open("/proc/self/status") as status:  # noqa: PTH123
        [umask] = (int(line.split()[1], 8) for line in status if line.startswith("Umask:"))
    request = {
        "arguments": [str(each) for each in arguments],
        "folder": folder,
        "environment": dict(environment),
        "umask": umask,
        "numbers": list(files),
    }
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    connection.connect(address)
    socket.send_fds(connection, [marshal.dumps(request)], list(files.values()))
    return connection, int(connection.recv(16))


def main():
    # Importing pathlib would double the cost of this script.
    numbers = [int(name) for name in os.listdir("/proc/self/fd")]  # noqa: PTH208
    files = {number: number for number in numbers if os.path.lexists(f"/proc/self/fd/{number}")}
    connection, _ = request_process(sys.argv[1], sys.argv[2:], os.getcwd(), os.environ, files)  # noqa: PTH109
    code = int(connection.recv(16))
    os._exit(code if code >= 0 else 128 - code)


if __name__ == "__main__":
    main()
