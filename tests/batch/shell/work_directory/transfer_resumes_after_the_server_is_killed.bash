head -c 100000000 /dev/urandom > original
mkdir source; touch source/input
for batch in 1 2; do
    piecework submit --name j$batch --host --cpus 0.1 --array 0-0 --collect copy \
        --upload source $([ $batch = 1 ] || echo --batch 2) -- timeout 60 sh -c \
        "cp $PWD/original copy; pwd >> $PWD/ran; until [ -e $PWD/go ]; do sleep 0.01; done"
done
eventually '[ $(wc -l < ran) = 2 ]'
trap '[ $? = 0 ] || kill -CONT $(cat pid)' EXIT
kill -STOP $(cat pid)
touch go
count() { head -qc4 ../data/node/volumes/*/batch.d/$1 | tr -d '\0' | wc -c; }
export -f count
eventually '[ $(count request) = 2 ]'
# The server runs for one short pause at a time, until it has stored a part of the file.
step() { kill -CONT $(cat pid); sleep 0.01; kill -STOP $(cat pid); }
export -f step
eventually 'step; find ../data -path "*/blobs/*" -size +1M | grep .'
[ $(count receipt) = 0 ]
