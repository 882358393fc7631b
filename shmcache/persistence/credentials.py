"""Whether there are credentials for an object store, and how its endpoint is reached.

`obstore` asks the cloud's metadata address when it finds none. That is right on a machine with a role, and elsewhere a wait for nobody, or a question to
somebody who should not hear it. So it has to be chosen, by the variable that names the address.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from ..errors import ConfigError


class _Ways(NamedTuple):
    """Variables that lead to credentials, of which one set has to be there; and what to do if none is."""

    complete: tuple[tuple[str, ...], ...]
    unsigned: str
    remedy: str


_AZURE_CLIENT: Final = tuple(
    (client, tenant, secret)
    for client in ("AZURE_CLIENT_ID", "AZURE_STORAGE_CLIENT_ID")
    for tenant in ("AZURE_TENANT_ID", "AZURE_AUTHORITY_ID", "AZURE_STORAGE_TENANT_ID", "AZURE_STORAGE_AUTHORITY_ID")
    for secret in ("AZURE_CLIENT_SECRET", "AZURE_STORAGE_CLIENT_SECRET", "AZURE_FEDERATED_TOKEN_FILE")
)
_WAYS: Final = {
    "s3": _Ways(
        (
            ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
            ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
            ("AWS_METADATA_ENDPOINT",),
        ),
        "AWS_SKIP_SIGNATURE",
        "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; or, to use the role of an EC2 machine, AWS_METADATA_ENDPOINT to its metadata address",
    ),
    "gs": _Ways(
        (
            ("GOOGLE_SERVICE_ACCOUNT",),
            ("GOOGLE_SERVICE_ACCOUNT_PATH",),
            ("GOOGLE_SERVICE_ACCOUNT_KEY",),
            ("GOOGLE_APPLICATION_CREDENTIALS",),
            ("GOOGLE_BEARER_TOKEN",),
            ("SERVICE_ACCOUNT",),
            ("GCE_METADATA_HOST",),
        ),
        "GOOGLE_SKIP_SIGNATURE",
        "set GOOGLE_APPLICATION_CREDENTIALS; or, to use the account of a Google machine, GCE_METADATA_HOST to its metadata host",
    ),
    "az": _Ways(
        (
            ("AZURE_STORAGE_ACCOUNT_KEY",),
            ("AZURE_STORAGE_ACCESS_KEY",),
            ("AZURE_STORAGE_MASTER_KEY",),
            ("AZURE_STORAGE_SAS_KEY",),
            ("AZURE_STORAGE_SAS_TOKEN",),
            ("AZURE_STORAGE_TOKEN",),
            ("AZURE_STORAGE_USE_EMULATOR",),
            ("AZURE_USE_AZURE_CLI",),
            ("AZURE_FABRIC_SESSION_TOKEN",),
            ("AZURE_MSI_ENDPOINT",),
            ("AZURE_IDENTITY_ENDPOINT",),
            ("IDENTITY_ENDPOINT",),
            *_AZURE_CLIENT,
        ),
        "AZURE_SKIP_SIGNATURE",
        "set AZURE_STORAGE_ACCOUNT_KEY; or, to use the identity of an Azure machine, AZURE_MSI_ENDPOINT to the address of its tokens",
    ),
}
_ENDPOINTS: Final = {
    "s3": ("AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"),
    "gs": ("GOOGLE_BASE_URL",),
    "az": ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
}
_TRUE: Final = frozenset({"1", "true", "on", "yes", "y"})
_GOOGLE_FILE: Final = ".config/gcloud/application_default_credentials.json"


def check_credentials(url: str, environment: Mapping[str, str] = os.environ) -> None:
    """Raises ConfigError if nothing says who this is to the store of `url`. Asks nobody."""
    ways = _WAYS.get(url.partition("://")[0])
    if ways is None or environment.get(ways.unsigned, "").lower() in _TRUE:
        return
    if any(all(environment.get(name) for name in names) for names in ways.complete):
        return
    if url.startswith("gs://") and Path(environment.get("HOME", "/"), _GOOGLE_FILE).exists():
        return
    raise ConfigError(f"{url}: no credentials found: {ways.remedy}")


def uses_http(url: str, environment: Mapping[str, str] = os.environ) -> bool:
    """Whether a variable names an endpoint without TLS, which `obstore` refuses by default. Raises ConfigError."""
    names = _ENDPOINTS.get(url.partition("://")[0], ())
    endpoints = {name: environment[name].lower() for name in names if environment.get(name)}
    for name, endpoint in endpoints.items():
        if not endpoint.startswith(("http://", "https://")):
            raise ConfigError(f"{url}: {name} must begin with https:// or http://")
    return any(endpoint.startswith("http://") for endpoint in endpoints.values())
