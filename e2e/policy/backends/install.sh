#!/usr/bin/env bash
# Unpacks Debian's nginx, Caddy and Tomcat into the given directory, unless they are
# there. Installing the packages instead would start services.
set -euo pipefail

declare -r directory=$1
[ ! -e "$directory/done" ] || exit 0
mkdir -p "$directory/packages"
cd "$directory/packages"
apt-get update -q
apt-get download nginx caddy libtomcat10-embed-java libtomcat10-java
for package in ./*.deb; do
	dpkg --extract "$package" ..
done
touch ../done
