for year in 2024 2025 2026; do
  mkdir -p mine/history/$year mine/images/tmp
  echo $year | tee mine/history/$year/sales.csv >mine/images/tmp/$year
done
describe() { find mine -printf '%p %m %s\n' | sort; }
describe >before

refuses() {
  exits "$1" piecework "${@:2}"
  grep "mine: it is neither empty nor piecework's.*--data-dir" err
}
for command in history 'results a' 'get jobs' 'rerun a' claims 'image list' kubeconfig \
  'token create' 'server --start' 'server --stop' 'store backup file' 'store restore file'; do
  # shellcheck disable=SC2086
  refuses 2 $command --data-dir mine
done
refuses 2 run --data-dir mine --host -- true
refuses 2 run --data-dir mine --dry-run --host -- true
refuses 2 submit --data-dir mine --host -- true
refuses 1 server --data-dir mine --listen 127.0.0.1:0
refuses 125 with --data-dir mine -- true
PIECEWORK_DATA_DIR=mine refuses 2 history
PIECEWORK_DATA_DIR=mine refuses 2 run --host -- true
describe | diff before -

# A new filesystem is empty enough, and stays piecework's whatever is put there later.
mkdir -p disk/lost+found
piecework run --data-dir disk --name a --host -- echo kept
touch disk/notes
piecework results a --data-dir disk | equals kept
