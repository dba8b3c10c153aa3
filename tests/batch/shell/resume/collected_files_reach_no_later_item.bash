resume() {
    piecework run --name m --resume -k --host --upload . --collect 'made/*' --each-line list "$@" \
        --shell -- 'echo {} >> ~/ran; mkdir made && sh s.sh {} > made/{} && ls made' 2> ~/err
}
refuses() { local code=0; resume || code=$?; [ $code = 2 ] && grep -F "$1" ~/err; }
add() { echo $1 | tee $1 >> list; }
echo 'echo $(cat $1)2' > s.sh
add a
add b
resume | xargs | equals 'a b'
add c
touch a s.sh
resume | xargs | equals 'a b c'

: > ~/ran
echo B > b
refuses 'b has changed (1 item)'
resume --stale rerun | xargs | equals 'a b c'
equals b < ~/ran
cat made/* | xargs | equals 'a2 B2 c2'
echo 'import this' > helper.py
refuses 'helper.py is new in the upload (3 items)'
rm helper.py

# A file that the user has edited is never replaced.
echo mine > made/a
echo A > a
resume --stale rerun && false
equals mine < made/a
rm -r made/a piecework-conflicts

: > ~/ran
rm -f $(grep -rlx B2 ../data/content)
echo mine > made/mine
resume | xargs | equals 'a b c'
equals b < ~/ran
grep 'warning: not uploading made/mine, which may belong to a lost result' ~/err
