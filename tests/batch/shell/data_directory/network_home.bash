mount -t tmpfs tmpfs /var/tmp
mkdir ../export ../network
bindfs ../export ../network
export PIECEWORK_DATA_DIR=$HOME/network/data
trap 'piecework server --shutdown; umount --lazy ../network' EXIT
piecework image import ../../layout
