head -c 100000 /dev/urandom > random
for damage in rm 'truncate -s 500'; do
    rm -f ran
    piecework run --name a --host --array 1-3 -k --shell -- \
        'echo {} >> ran; echo {}; [ {} != 2 ] || cat random' > expected
    $damage ../data/history/1/outputs/*
    for reader in 'results a -o csv' 'logs a --all' 'results a'; do
        exits 1 piecework $reader
        grep 'piecework rerun a --index 2$' err
    done
    exits 1 piecework results a --data-dir ../data
    grep 'piecework rerun a --index 2 --data-dir ../data$' err
    piecework rerun a --index 2 > /dev/null
    piecework results a | cmp - expected
    sort ran | xargs | equals '1 2 2 3'
done

overwrite() { printf 1234 | dd of=$1 bs=1 seek=5000 conv=notrunc; }
for damage in rm overwrite; do
    $damage $(ls -t ../data/history/1/outputs/* | head -1)
    count=$(wc -l < ran)
    piecework run --name a --resume --host --array 1-3 -k --shell -- \
        'echo {} >> ran; echo {}; [ {} != 2 ] || cat random' | cmp - expected
    tail -n +$((count + 1)) ran | equals 2
done
