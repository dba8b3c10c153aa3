piecework submit --name queued --host -- sleep 600
start one; one=$!
start two --no-history; two=$!
start three; three=$!
eventually 'piecework top -o json | grep -cE "name.: .(one|two|three|queued)" | grep 4'
piecework queue | grep -c 'queue of a' | equals 3

piecework suspend one; rm one.a one.b
eventually '! piecework top job/one'
piecework resume one
eventually '[ -e one.a ] && [ -e one.b ]'

exits 0 piecework cancel one two
exits 1 wait $one; exits 1 wait $two
grep -i cancelled one.err
exits 0 piecework cancel --all
sort out | xargs | equals 'job/queued cancelled job/three cancelled'
exits 1 wait $three; exits 1 piecework wait queued
