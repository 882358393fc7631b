# Make Debian 12 for test_boot.py, as the files disk and vmlinuz: boot_image.sh FOLDER
# The contents of FOLDER/files are added to the disk.
set -euo pipefail
cd "$1"
# The mounts end with this namespace. On a tmpfs, dpkg does not wait for the disk.
mkdir debian
exec unshare --mount bash -euo pipefail <<'END'
mount -t tmpfs -o mode=755 tmpfs debian
debootstrap --variant=minbase --include=systemd-sysv,dbus,libpam-systemd bookworm debian </dev/null

# This kernel has NVMe and ext4 built in, so it needs neither modules nor an initrd.
kernel=$(chroot debian apt-cache depends linux-image-cloud-amd64 | awk '/Depends:/ {print $2}')
chroot debian apt-get download "$kernel"
dpkg-deb --fsys-tarfile debian/linux-image-*.deb | tar -xO --wildcards './boot/vmlinuz-*' >vmlinuz

cp -r files/. debian
mkfs.ext4 -q -d debian disk 3G
END
