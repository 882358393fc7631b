"""The fail points of a slot move. Python imports this file in each server that has its folder in PYTHONPATH.

A point is armed while MOVE_POINTS has a file of its name. The first process that reaches it deletes the file,
connects to the socket `reached`, and waits until the test closes the connection (move_faults.py).
"""

import os
import socket
import sys

FOLDER = os.environ["MOVE_POINTS"]


def reach(point):
    try:
        os.unlink(f"{FOLDER}/{point}")
    except FileNotFoundError:
        return
    with socket.socket(socket.AF_UNIX) as test:
        test.connect(f"{FOLDER}/reached")
        test.recv(1)


def around(owner):
    """Replaces the method of the same name. The hook gets the original first."""

    def install(hook):
        original = getattr(owner, hook.__name__)
        setattr(owner, hook.__name__, lambda *given, **named: hook(original, *given, **named))

    return install


def install_hooks():
    from shmcache.cluster.etcd import Etcd
    from shmcache.errors import Unavailable
    from shmcache.replication.slot_moves.move_job import Drop
    from shmcache.replication.slot_moves.move_source import Export
    from shmcache.replication.slot_moves.move_target import Import

    @around(Etcd)
    def swap(original, etcd, old, new, *given, **named):
        is_cutover = "moves" in new and "slots" in new
        if is_cutover:
            reach("sent")
        listing = original(etcd, old, new, *given, **named)
        if "moves" in new and listing.succeeded:
            reach("committed" if is_cutover else "begun")
        if os.path.exists(f"{FOLDER}/unheard"):
            raise Unavailable("the test has dropped etcd's answer")
        return listing

    @around(Import)
    def tick(original, job, now):
        original(job, now)
        if job.report.copied_keys and job.report.phase == "copying":
            reach("copying")

    @around(Export)
    def take_report(original, job, *given):
        reply = original(job, *given)
        if job.report.phase in ("close", "complete"):
            reach(job.report.phase)
        return reply

    @around(Export)
    def block(original, job, orders):
        reach("blocked")
        original(job, orders)

    @around(Drop)
    def __init__(original, job, *given):
        original(job, *given)
        reach("dropping")


# A preloaded server may import this file late.
if "shmcache.server" in sys.orig_argv:
    os.register_at_fork(after_in_child=install_hooks)
elif {"shmcache.server.child", "shmcache.server.needs_release_0_4"} & {*sys.orig_argv}:
    install_hooks()
