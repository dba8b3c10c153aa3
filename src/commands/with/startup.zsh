# Lets zsh run the user's files, and then selects the cluster of `piecework with` again.
if [[ -n $_PIECEWORK_REPLACED ]]; then ZDOTDIR=$_PIECEWORK_REPLACED; else unset ZDOTDIR; fi
[[ ! -r ${ZDOTDIR:-$HOME}/.zshenv ]] || source "${ZDOTDIR:-$HOME}/.zshenv"
export KUBECONFIG=$_PIECEWORK_KUBECONFIG
# The other files are read later. This runs before the first command that is not in one of them.
trap 'if [[ $ZSH_EVAL_CONTEXT != file* ]]; then
  export KUBECONFIG=$_PIECEWORK_KUBECONFIG
  trap - DEBUG
fi' DEBUG
