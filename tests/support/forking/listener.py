"""Usage: `python -IS listener.py DIRECTORY`. Starts a fork server when its first client connects, until stdin closes.

A fork cannot change its hash seed, so each seed that the simulator uses has its own server and socket.
"""

import os
import runpy
import select
import socket
import sys

HERE = os.path.dirname(__file__)
client = runpy.run_path(os.path.join(HERE, "client.py"))


def start_server(directory, seed, listener, lifeline):
    padding = "." * client["MAX_BYTES"]  # This reserves the memory that `client.retitle` overwrites.
    command = [sys.executable, "-P", os.path.join(HERE, "server.py"), directory, padding]
    variables = os.environ | {"PYTHONHASHSEED": seed, "PADDING": padding}
    streams = [(os.POSIX_SPAWN_DUP2, lifeline, 0), (os.POSIX_SPAWN_DUP2, listener.fileno(), 1)]
    os.posix_spawn(command[0], command, variables, file_actions=streams)


def main(directory):
    with open(os.path.join(directory, client["IDENTITY"]), "wb") as file:
        file.write(client["identity"]())
    seeds = {}
    for seed in client["HASH_SEEDS"]:
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        listener.bind(os.path.join(directory, seed))
        listener.listen()
        seeds[listener] = seed
    lifeline, _ = os.pipe()  # The servers exit when this process does.
    os.write(1, b"ready\n")
    while 0 not in (ready := select.select([0, *seeds], [], [])[0]):
        for listener in ready:
            with listener:
                start_server(directory, seeds.pop(listener), listener, lifeline)


if __name__ == "__main__":
    main(sys.argv[1])
