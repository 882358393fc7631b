"""`shmcache cluster`: what operators do with a cluster (docs/operations/cluster.md).

command.py     the commands and their options
options.py     the options that most of them share
access.py      how a command reaches etcd and the agents
local.py       the nodes of this host
survey.py      what they answered
status.py      that as a report
handover.py    planned failovers, which the primary's agent performs
repairs.py     the changes that a command makes in etcd itself (no I/O)
move_*.py      slot moves: the commands, their requests and plans (no I/O), and their runs
probes.py      liveness and readiness
manifests.py   the command that prints the objects of kubernetes/ as YAML
"""
