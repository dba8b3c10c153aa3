# Identifies the distribution, and translates Debian package names for it.

read_os_release() { # read_os_release VARIABLE
  # shellcheck disable=SC1091
  (. /etc/os-release && echo "${!1:-}") 2>/dev/null || true
}

case " $(read_os_release ID) $(read_os_release ID_LIKE) " in
  *" debian "* | *" ubuntu "*) family=debian installer='apt-get install --no-install-recommends' ;;
  *" fedora "* | *" rhel "*) family=fedora installer='dnf install' ;;
  *" suse "*) family=suse installer='zypper install' ;;
  *" arch "*) family=arch installer='pacman -S --needed' ;;
  *" alpine "*) family=alpine installer='apk add' ;;
  *) family=unknown installer='' ;;
esac

# Prints this distribution's name for a Debian package. Fails if it is not known.
translate_package() {
  case $family:$1 in
    unknown:*) return 1 ;;
    debian:* | *:gcc | *:make | *:git | *:curl | *:perl | *:openssl | *:nftables | *:iptables | \
      *:slirp4netns | *:containerd | *:runc | *:e2fsprogs | *:util-linux | *:binutils | \
      *:podman | *:jq | *:chromium | alpine:g++) echo "$1" ;;
    arch:libc6-dev) echo glibc ;;
    alpine:libc6-dev) echo musl-dev ;;
    *:libc6-dev) echo glibc-devel ;;
    arch:g++) echo gcc ;;
    *:g++) echo gcc-c++ ;;
    fedora:iproute2) echo iproute ;;
    *:iproute2 | suse:procps) echo "$1" ;;
    *:procps) echo procps-ng ;;
    fedora:uidmap) echo shadow-utils ;;
    alpine:uidmap) echo shadow-subids ;;
    *:uidmap) echo shadow ;;
    arch:python3-venv) echo python ;;
    *:python3-venv) echo python3 ;;
    *) return 1 ;;
  esac
}

print_install_instructions() { # print_install_instructions DEBIAN-PACKAGE...
  local package name known=() unknown=() sudo='sudo '
  [ "$EUID" != 0 ] || sudo=''
  for package in $(printf '%s\n' "$@" | sort -u); do
    if name=$(translate_package "$package"); then known+=("$name"); else unknown+=("$package"); fi
  done
  echo "setup: some packages are missing. To install them:"
  [ $family != debian ] || echo "  ${sudo}apt-get update"
  [ ${#known[@]} = 0 ] || echo "  $sudo$installer ${known[*]}"
  [ ${#unknown[@]} = 0 ] || echo "  the equivalents of these Debian packages: ${unknown[*]}"
}
