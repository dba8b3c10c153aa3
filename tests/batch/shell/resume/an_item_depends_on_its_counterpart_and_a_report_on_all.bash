trap 'piecework server --stop' EXIT
step() { piecework submit --host --resume --shell --name "$@"; }
one() { step one --each-line list -- 'echo one {} >> ~/ran; echo {} > {}.mid'; }
two() { step two --after one "$@" --each-line list -- 'echo two {} >> ~/ran; cp {}.mid {}.out'; }
three() { step three --after two "$@" -- 'cat *.out | xargs'; }
printf '%s\n' a b > list
one; two; three
piecework wait one two three

: > ~/ran
printf '%s\n' c b a > list
one
piecework wait one
for name in two three; do exits 2 piecework wait $name; done
grep 'job/two has stale results' err
grep 'piecework rerun two --failed --stale rerun' err
exits 2 three
two
exits 2 three
grep 'job/two has changed' err
three --stale rerun
piecework wait one two three
piecework results three | equals 'a b c'
xargs < ~/ran | equals 'one c two c'

for reader in wait results; do
    exits 2 piecework $reader three-rerun-0
    grep 'last run: piecework results three' err
done

piecework rerun one --index 1
exits 2 two
grep 'job/one has changed (1 item)' err
exits 2 piecework results three
two --stale keep
piecework wait one two three

# A new Job takes the place of a dependency, even if another directory has used its name since.
piecework run --attach --name two --host -- true
(mkdir other; cd other; piecework run --attach --name two --host -- true)
exits 2 piecework wait three
