"""Reads what `cluster manifests` prints."""

import base64
from pathlib import Path

import yaml

from tests.resp.test_tls import Authority

PAGE = Path(__file__).resolve().parents[3] / "docs/operations/kubernetes.md"
OWN_ETCD = ("--etcd-image", "example.test/etcd:v3.4")


def parsed(done):
    assert done.returncode == 0, done
    found = yaml.load_all(done.stdout, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    return {(one["kind"], one["metadata"]["name"]): one for one in found}


def files_of(secret):
    return {name: base64.b64decode(content) for name, content in secret["data"].items()}


def template_of(found, part="s0"):
    return found["StatefulSet", f"shop-{part}"]["spec"]["template"]


def server_of(found, part="s0"):
    return template_of(found, part)["spec"]["containers"][0]


def ports_of(found, service):
    return {port["name"]: port["port"] for port in found["Service", service]["spec"]["ports"]}


def options(*texts):
    return [word for text in texts for word in ("--option", text)]


def certificate_options(directory):
    """Its authority is `directory`/ca.pem."""
    cert, key = Authority(directory, "ca").issue("server")
    return options(f"resp-tls-cert={cert}", f"resp-tls-key={key}")
