#!/usr/bin/env bash
# Tinyproxy 1.11.1: a wrong proxy password gets status 401, not 407 (RFC 9110, 15.5.8), so over
# plain HTTP it looks as if the registry had denied access. piecework therefore names the proxy
# whenever an error response has no registry error in its body.
#
# Output seen:
#   without a password: 407
#   with a wrong password: 401
#
# Requires Debian 12, curl and python3.
set -euo pipefail
work=$(mktemp -d) server=
trap '[ -z "$server" ] || kill "$server"; rm -rf "$work"' EXIT
cd "$work"
apt-get -qq download tinyproxy-bin=1.11.1-2.1+deb12u1 2>/dev/null
dpkg -x ./*.deb .
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
printf 'Listen 127.0.0.1\nPort %s\nBasicAuth ann right\n' "$port" >proxy.conf
usr/bin/tinyproxy -d -c proxy.conf >/dev/null &
server=$!

request() {
  curl -s --retry 30 --retry-delay 1 --retry-connrefused --noproxy '' -x "127.0.0.1:$port" \
    -o body -w '%{http_code}' "$@" http://127.0.0.1:1/v2/
}
missing=$(request) wrong=$(request --proxy-user ann:wrong)
printf 'without a password: %s\nwith a wrong password: %s\n' "$missing" "$wrong"
[ "$missing $wrong" = '407 401' ]
