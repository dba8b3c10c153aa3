# shellcheck shell=bash
# One item creates many empty files, which end up in another directory.

create="mkdir out && cd out && seq $SIZE | xargs touch"
mkdir project

subject() {
  warm_up
  measure piecework run -q --host --upload project --collect out -- sh -c "$create"
  find project/out -type f | wc -l | expect "$SIZE"
}

reference() {
  measure sh -c "($create) && rsync -a out project"
  find project/out -type f | wc -l | expect "$SIZE"
}
