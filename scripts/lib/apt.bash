# Downloads Debian packages with a private apt state. This needs no root, works on any distribution
# that has apt, and changes neither the host's packages nor its sources.

# The release that images are built from. The image scripts name its packages.
debian_release=bookworm

# create_apt_state DIRECTORY: sets the array `apt` to an apt-get command that writes only to
# DIRECTORY, an absolute path. It still has the host's sources, proxies and installed packages.
create_apt_state() {
  mkdir -p "$1"/{lists,archives}/partial
  cat >"$1/apt.conf" <<END
// The hooks update the host's own caches.
#clear APT::Update;
Dir::State::Lists "$1/lists";
Dir::Cache "$1";
Acquire::Languages "none";
Debug::NoLocking "true";
// apt's sandbox user cannot write to a private directory.
APT::Sandbox::User "root";
END
  apt=(apt-get -qq -c "$1/apt.conf")
}

# copy_keyring STATE: puts Debian's archive keys into STATE/keyring.gpg. Ubuntu does not install
# them, but has them in its own archive.
copy_keyring() {
  local keyring=/usr/share/keyrings/debian-archive-keyring.gpg apt
  if [ ! -e $keyring ]; then
    create_apt_state "$1/host"
    "${apt[@]}" update || true
    (cd "$1/host" && "${apt[@]}" download debian-archive-keyring)
    dpkg-deb --extract "$1"/host/*.deb "$1/host"
    keyring=$1/host$keyring
  fi
  cp "$keyring" "$1/keyring.gpg"
}

# add_suite STATE SUITE [MIRROR]: fetches the package lists of SUITE from MIRROR, or else from the
# first of the host's repositories that has them with Debian's signature.
add_suite() {
  local state=$1 suite=$2 mirrors mirror
  # shellcheck disable=SC2016 # apt expands the variable.
  mirrors=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' 'Component: main')
  for mirror in $(printf '%s\n' "${3:-}" "$mirrors" | awk '!seen[$0]++'); do
    echo "deb [signed-by=$state/keyring.gpg target=Packages] $mirror $suite main" \
      >"$state/next.list"
    "${apt[@]}" -o Dir::Etc::SourceList="$state/next.list" update --error-on=any \
      --no-list-cleanup 2>"$state/update.log" || continue
    cat "$state/next.list" >>"$state/sources.list"
    return
  done
  cat "$state/update.log" >&2
  return 1
}

# download_packages STATE DIRECTORY NAME[:ARCHITECTURE]...: downloads packages of $debian_release,
# without their dependencies, into DIRECTORY. Calls with the same STATE, an absolute path, share
# their package lists.
download_packages() {
  local state=$1/$debian_release directory=$2 mirror=${DEBIAN_MIRROR:-} name apt
  shift 2
  command -v apt-get >/dev/null ||
    { echo "$0: downloading Debian packages requires apt-get" >&2; return 1; }
  create_apt_state "$state"
  [ -e "$state/keyring.gpg" ] || copy_keyring "$state"
  : >"$state/sources.list"
  cat >>"$state/apt.conf" <<END
#clear APT::Architectures;
#clear APT::Default-Release;
APT::Architectures:: "$(dpkg --print-architecture)";
Dir::Etc { SourceList "$state/sources.list"; SourceParts "/dev/null"; };
Dir::Etc { Preferences "/dev/null"; PreferencesParts "/dev/null"; };
Dir::State::status "/dev/null";
END
  for name; do
    [[ $name != *:* ]] || echo "APT::Architectures:: \"${name#*:}\";" >>"$state/apt.conf"
  done
  add_suite "$state" "$debian_release" "$mirror" || {
    echo "$0: cannot get Debian $debian_release; set DEBIAN_MIRROR to the URL of a mirror" >&2
    return 1
  }
  add_suite "$state" "$debian_release-security" "${mirror:+${mirror%/}-security}" ||
    echo "$0: warning: using Debian $debian_release without its security updates" >&2
  (cd "$directory" && "${apt[@]}" download "$@")
}
