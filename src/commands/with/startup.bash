# Runs the files that bash would have run, and then selects the cluster of `piecework with` again.
# shellcheck shell=bash disable=SC1090,SC1091
if [ -n "$_PIECEWORK_REPLACED" ]; then BASH_ENV=$_PIECEWORK_REPLACED; else unset BASH_ENV; fi
if [ "$_PIECEWORK_STARTUP" = --login ]; then
  [ ! -r /etc/profile ] || . /etc/profile
  for _PIECEWORK_STARTUP in ~/.bash_profile ~/.bash_login ~/.profile; do
    [ ! -r "$_PIECEWORK_STARTUP" ] || { . "$_PIECEWORK_STARTUP"; break; }
  done
elif [[ $- = *i* && -r ${_PIECEWORK_STARTUP:=~/.bashrc} ]]; then
  . "$_PIECEWORK_STARTUP"
fi
[[ $- = *i* || ! -r ${BASH_ENV-} ]] || . "$BASH_ENV"
export KUBECONFIG=$_PIECEWORK_KUBECONFIG
unset _PIECEWORK_REPLACED _PIECEWORK_STARTUP _PIECEWORK_KUBECONFIG
