echo old > notes
cat > train.sh <<'END'
mkdir .out __pycache__
echo "model $1" > model.pt
echo 0.9 > .out/metrics
echo new >> notes
touch __pycache__/a.pyc
ln -s /etc/passwd link
mkfifo pipe
END
run() { piecework run $MODE --upload . "$@" -- sh train.sh 7; }

exits 0 run --name all
test ! -e model.pt
fetch=$(grep -o 'piecework results all.*--dir' err)
$fetch ../all
(cd ../all && find . -type f ! -path './0/*' ! -name '.piecework*' | sort | xargs) |
  equals './.out/metrics ./model.pt ./notes'
cat ../all/model.pt ../all/notes | xargs | equals 'model 7 old new'

exits 0 run --name none --no-collect
cp err ../notes
exits 1 grep -e --dir -e discarded ../notes
piecework results none --dir ../none
test ! -e ../none/model.pt

# Without a history, the run's own is kept for the files.
exits 0 run --no-history
fetch=$(grep -o 'piecework results .*--dir' err)
$fetch ../scratch
equals 0.9 < ../scratch/.out/metrics

exits 0 run --collect model.pt
grep '".out/metrics", among others, was not collected' err
equals 'model 7' < model.pt

exits 1 piecework run $MODE --upload . --no-history --shell -- 'echo 3 > checkpoint; exit 1'
fetch=$(grep -o 'piecework results .*--dir' err)
exits 1 $fetch ../failed
cat ../failed/piecework-failed/*/checkpoint | equals 3

exits 0 piecework run $MODE --upload . --name idle -- true
cp err ../notes
exits 1 grep -e --dir ../notes
piecework results idle --dir ../idle
