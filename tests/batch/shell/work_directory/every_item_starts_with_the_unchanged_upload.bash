mkdir -p source/data source/out
echo a > source/data/changed; echo b > source/data/removed; echo c > source/kept
ln -s kept source/link
echo '[ "$(cat $PWD/data/* link | xargs)" = "a b c" ]
    [ "$(ls -A . out | xargs)" = ".: data item kept link out out:" ]
    echo x > data/changed; rm data/removed; ln -sf / link
    mkdir -p __pycache__/a; touch __pycache__/a/b; chmod 500 __pycache__/a
    pwd -P > out/$1' > source/item
for mode in {--host,'--image busybox'}\ --batch\ {off,2}; do
    exits 0 env -C source timeout 60 piecework run $mode --upload . --collect 'out/*' \
        --array 0-1 -j1 -- sh -e item {}
    [ $(grep -c '"data/changed" was not collected' err) = 1 ]
    grep 'more items have discarded' err
    [ "$(ls source/out | xargs)" = '0 1' ]
    [ ! -e "$(dirname $(cat source/out/1))" ]
    rm source/out/*
done

# Whoever only downloads the results is warned too.
exits 0 piecework results --dir copy
grep 'warning: 2 items left files behind' err
grep 'item 0: "data/changed" was not collected' err

# The warning does not quote the item's own termination message.
for batch in off 2; do
    exits 0 piecework run --image busybox --batch $batch --collect kept --array 0 -- \
        sh -c 'touch kept lost; seq 500 > /dev/termination-log'
    exits 0 piecework results --dir "copy-$batch"
    grep 'item 0: "lost" was not collected' err
    rm kept
done
