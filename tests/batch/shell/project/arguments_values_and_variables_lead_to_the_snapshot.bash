mkdir "it's mine"; ln -s "it's mine" alias; cd alias
real=$(pwd -P); echo ignored > .gitignore
for mode in '--host --batch 2' '--image busybox'; do
    echo 'echo old $(cat "${1#*=}" "$2" "$FILE")' > show; chmod +x show
    echo old | tee data ignored
    exits 0 piecework run --name a $mode --upload . --env FILE=$PWD/data \
        --each "file=$real/ignored" -- $PWD/show --in="$real/data" {}
    sed -i s/old/new/ show data ignored
    exits 0 piecework rerun a
    grep -x 'old old old old' out
done
exits 0 piecework run --host --upload . --collect copy --each "file=$real/data" --shell -- \
    "cp {} $PWD/copy; rm {}"
cmp data copy
FILE=$PWD/ignored exits 2 piecework run --host --upload . -- true
grep -F '$FILE leads to' err
