# The Debian packages in the container image.
# shellcheck disable=SC2034 # Used by the scripts that source this file.

binary_packages=(base-files libc6 tini busybox-static nftables)
# The libraries of nft.
binary_packages+=(libnftables1 libnftnl11 libmnl0 libxtables12 libjansson4 libgmp10 libedit2
  libtinfo6 libbsd0 libmd0)
# These are the same for every architecture.
data_packages=(ca-certificates netbase)
