# Functions that build a single-layer OCI image layout from Debian packages. Call begin_layout,
# populate $root, then call finish_layout.

# shellcheck source=scripts/lib/apt.bash
. "$(dirname "${BASH_SOURCE[0]}")/apt.bash"

# shellcheck disable=SC2034 # Used by the scripts that source this file.
default_env='"Env":["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]'

# begin_layout OUT_DIR: checks for required tools, then creates $work (a temporary directory) and
# $root (the image's root filesystem).
begin_layout() {
    local tool
    for tool in apt-get dpkg-deb dpkg tar gzip sha256sum; do
        command -v "$tool" >/dev/null || { echo "$0: needs $tool" >&2; exit 1; }
    done
    out=$1
    if [ -e "$out" ] && [ -n "$(ls -A "$out" 2>/dev/null)" ]; then
        echo "$0: $out is not empty; specify an empty or new directory" >&2
        exit 1
    fi
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    root=$work/root
    mkdir -p "$root" "$work/debs"
    umask 022
    chmod 0755 "$root"
}

# create_usrmerge_root: symlinks /bin, /sbin, /lib and /lib64 into /usr, as Debian 12 does.
create_usrmerge_root() {
    local directory
    for directory in bin sbin lib lib64; do
        mkdir -p "$root/usr/$directory"
        ln -s "usr/$directory" "$root/$directory"
    done
}

# install_packages NAME[:ARCHITECTURE]...: downloads packages of $debian_release and unpacks them
# without running maintainer scripts. The package base-files has that release's /etc/os-release.
# Builds with the same APT_STATE directory download the package lists only once.
install_packages() {
    download_packages "${APT_STATE:-$work/apt}" "$work/debs" "$@"
    unpack_packages
}

# install_busybox FILE: installs only the static busybox program, as FILE.
install_busybox() {
    root=$work install_packages busybox-static
    install -D "$work/bin/busybox" "$1"
}

# unpack_packages: unpacks the packages in $work/debs.
unpack_packages() {
    local deb
    for deb in "$work"/debs/*.deb; do
        # --keep-directory-symlink: ./lib/... goes through the usrmerge links.
        dpkg-deb --fsys-tarfile "$deb" |
            tar -x -C "$root" --keep-directory-symlink --no-same-owner -p
    done
}

# create_basic_files: creates the standard directories, /etc/passwd and /etc/group.
create_basic_files() {
    mkdir -p "$root"/{etc,tmp,var/tmp,root,proc,sys,dev,run,home}
    chmod 1777 "$root/tmp" "$root/var/tmp"
    chmod 0700 "$root/root"
    cat >"$root/etc/passwd" <<'EOF'
root:x:0:0:root:/root:/bin/sh
daemon:x:1:1:daemon:/usr/sbin:/usr/sbin/nologin
nobody:x:65534:65534:nobody:/nonexistent:/usr/sbin/nologin
EOF
    cat >"$root/etc/group" <<'EOF'
root:x:0:
daemon:x:1:
nogroup:x:65534:
EOF
    chmod 0644 "$root/etc/passwd" "$root/etc/group"
}

# store_blob FILE: moves FILE into the blob directory and prints `HEX-DIGEST SIZE`.
store_blob() {
    local hex size
    hex=$(sha256sum "$1")
    hex=${hex%% *}
    size=$(stat -c %s "$1")
    mv "$1" "$out/blobs/sha256/$hex"
    echo "$hex $size"
}

# finish_layout REFERENCE CONFIG [ARCH]: writes the layer, config, manifest and index. CONFIG holds
# the members of the image's `config` JSON object. The layer is reproducible: names are sorted, and
# timestamps and owners are fixed. It is compressed unless UNCOMPRESSED is set.
finish_layout() {
    local reference=$1 run_config=$2 media=application/vnd.oci.image
    local diff layer layer_size config config_size manifest manifest_size architecture
    architecture=${3:-$(dpkg --print-architecture)}
    mkdir -p "$out/blobs/sha256"
    tar -C "$root" --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --format=gnu \
        -cf "$work/layer.tar" .
    diff=$(sha256sum "$work/layer.tar")
    diff=${diff%% *}
    local format=tar
    [ -n "${UNCOMPRESSED:-}" ] || { gzip -1 -n "$work/layer.tar"; format=tar+gzip; }
    read -r layer layer_size < <(store_blob "$work"/layer.tar*)
    {
        printf '{"created":"1970-01-01T00:00:00Z","architecture":"%s",' "$architecture"
        printf '"os":"linux","config":{%s},' "$run_config"
        # Podman adds to the history in a build, and then requires an entry for every layer.
        printf '"history":[{"created":"1970-01-01T00:00:00Z"}],'
        printf '"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' "$diff"
    } >"$work/config.json"
    read -r config config_size < <(store_blob "$work/config.json")
    {
        printf '{"schemaVersion":2,"mediaType":"%s",' "$media.manifest.v1+json"
        printf '"config":{"mediaType":"%s","digest":"sha256:%s","size":%s},' \
            "$media.config.v1+json" "$config" "$config_size"
        printf '"layers":[{"mediaType":"%s","digest":"sha256:%s","size":%s}]}' \
            "$media.layer.v1.$format" "$layer" "$layer_size"
    } >"$work/manifest.json"
    read -r manifest manifest_size < <(store_blob "$work/manifest.json")
    printf '{"imageLayoutVersion":"1.0.0"}' >"$out/oci-layout"
    {
        printf '{"schemaVersion":2,"mediaType":"%s",' "$media.index.v1+json"
        printf '"manifests":[{"mediaType":"%s","digest":"sha256:%s","size":%s,' \
            "$media.manifest.v1+json" "$manifest" "$manifest_size"
        printf '"platform":{"architecture":"%s","os":"linux"},' "$architecture"
        printf '"annotations":{"org.opencontainers.image.ref.name":"%s",' "$reference"
        printf '"io.containerd.image.name":"%s"}}]}' "$reference"
    } >"$out/index.json"
    echo "$reference: $out ($((layer_size / 1048576)) MiB)"
}
