"""The rows `queues`: the server's CPU time for each job of a real job queue library."""

import math
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from typing import Final

from ..common.contest import RunFailed, Sample, Server, alternate, compare
from ..common.launcher import HOST, PeerMissing
from ..common.results import Row

QUEUES: Final = {"sidekiq": "Sidekiq", "bullmq": "BullMQ", "dramatiq": "Dramatiq", "arq": "arq"}
JOBS_PER_S: Final = 2000
"""Jobs of a round for each second of `--seconds`."""
START_S_MAX: Final = 60
JOB_S_MAX: Final = 0.02

_SIDEKIQ: Final = """
$stdout.sync = true
begin
  require "sidekiq/cli"
rescue LoadError
  puts "missing"
  exit
end
host, port, jobs = ARGV
ENV["REDIS_URL"] = "redis://#{host}:#{port}"
FINISHED = Queue.new
class Job
  include Sidekiq::Worker
  def perform
    FINISHED << true
  end
end
Sidekiq.logger.level = Logger::FATAL
cli = Sidekiq::CLI.instance
cli.parse(["-c", "10", "-e", "production", "-r", __FILE__])
Sidekiq.configure_server do |config|
  config.on(:startup) do
    Thread.new do
      puts "ready"
      $stdin.gets
      jobs.to_i.times { Job.perform_async }
      jobs.to_i.times { FINISHED.pop }
      puts "done"
    end.abort_on_exception = true
  end
end
$LOADED_FEATURES << __FILE__
cli.run
"""
"""The counterpart of queue_jobs.py."""


def run_jobs(server: Server, name: str, jobs: int, libraries: Path | None) -> Sample:
    environment = dict(os.environ)
    if libraries:
        for variable, folder in (("PYTHONPATH", libraries), ("PATH", libraries / "bin")):
            environment[variable] = os.pathsep.join(filter(None, [str(folder), os.environ.get(variable)]))
    with server.client() as client:
        client.flushall()
    with tempfile.TemporaryDirectory() as scratch, tempfile.TemporaryFile("w+") as errors:
        # -P: this folder has a collections.py, which must not hide the standard library's.
        command = [sys.executable, "-P", str(Path(__file__).with_name("queue_jobs.py")), name]
        if name == "sidekiq":
            if not (ruby := shutil.which("ruby", path=environment.get("PATH"))):
                raise PeerMissing("ruby is not installed (see --libraries)")
            command = [ruby, f"{scratch}/jobs.rb"]
            Path(command[1]).write_text(_SIDEKIQ)
        command += [HOST, str(server.port), str(jobs)]
        pipe = subprocess.PIPE
        with subprocess.Popen(
            command, stdin=pipe, stdout=pipe, stderr=errors, text=True, env=environment
        ) as process:
            assert process.stdin and process.stdout
            limit = threading.Timer(START_S_MAX + jobs * JOB_S_MAX, process.kill)
            limit.start()
            try:
                if (word := process.stdout.readline().strip()) == "ready":
                    meter = server.cpu_meter()
                    print(file=process.stdin, flush=True)
                    if (word := process.stdout.readline().strip()) == "done":
                        cpu_us = meter() / jobs
                        return Sample(cpu_us, cpu_us)
            finally:
                limit.cancel()
                process.kill()
        if word == "missing":
            raise PeerMissing(f"{QUEUES[name]} is not installed (see --libraries)")
        errors.seek(0)
        raise RunFailed(f"at {server.name}: {word or errors.read().strip()[-200:] or 'timeout'}")


def queue(among: list[Server], name: str, seconds: float, rounds: int, libraries: Path | None) -> list[Row]:
    jobs = math.ceil(seconds * JOBS_PER_S)
    samples = alternate(among, rounds, lambda server: run_jobs(server, name, jobs, libraries))
    return compare(f"CPU time per job, {QUEUES[name]}", "us", ">= 0.4x", samples)
