# Make stand-ins for the Containerfile's two bases from Debian's packages, so that no image registry is needed: base_images.sh FOLDER PYTHON_PREFIX
set -euo pipefail
cd "$1"
unshare --mount debootstrap --variant=minbase --include=ca-certificates bookworm debian
# Debian 12's own Python is too old. As in the official image, this one is in /usr/local.
cp -aT "$2" debian/usr/local
sed -i --follow-symlinks '1s:^#!.*python.*:#!/usr/local/bin/python3:' debian/usr/local/bin/pip
# Trust what this host trusts: its package mirrors may have certificates of their own.
certificates=/etc/ssl/certs/ca-certificates.crt
cp $certificates debian$certificates
# Slim images lack these, too.
rm -rf debian/var/{cache/apt,lib/apt/lists}/* debian/usr/share/{doc,locale,man/*}/*
tar -C debian --exclude=__pycache__ -c . |
    podman import --change "ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin" --change "ENV PIP_CERT=$certificates" - python-base
rm -rf debian

# The host's toolchain is mounted at /opt/rust. An optimised build would take minutes more.
mkdir rust
cat >rust/Containerfile <<'END'
FROM localhost/python-base
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev
ENV CARGO_HTTP_CAINFO=$PIP_CERT
ENV PATH=/opt/rust/bin:$PATH CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16
END
podman build --network=host --pull=never -t rust-base rust
