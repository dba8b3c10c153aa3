# The script lists the items that have run in `ran`, which the command does not name.
refuses() {
    exits 2 resume
    grep -F "$1" err
    [ ! -s ran ]
}
resume() { : > ran; piecework run --name s --resume -k $MODE --each-line list "$@" -- sh s.sh {} extra; }
printf '%s\n' a b c > list
for name in a b c; do echo $name > $name; done
echo 'echo $1 >> ran; echo "old $(cat $1)"' > s.sh
resume | xargs | equals 'old a old b old c'
touch s.sh a
resume | xargs | equals 'old a old b old c'

echo B > b
refuses 'b has changed (1 item)'
grep '1 of 3 results' err
exits 2 resume --dry-run
resume --stale rerun | xargs | equals 'old a old B old c'
equals b < ran

sed -i s/old/new/ s.sh
refuses 's.sh has changed (3 items)'
resume --stale keep | xargs | equals 'old a old B old c'
echo d | tee d >> list
resume | xargs | equals 'old a old B old c new d'
rm c
refuses 'c was deleted (1 item)'
echo c > c
echo settings > extra
refuses 'extra is new (4 items)'
rm extra
sed -i s/new/newer/ s.sh
resume --stale rerun | xargs | equals 'newer a newer B newer c newer d'
