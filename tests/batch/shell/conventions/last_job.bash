exits 2 piecework why

piecework run --name local --host -- echo from-run
exits 0 piecework results
equals from-run <out
grep 'Your last Job is job/local' err

# The notice is the later Job, but the user has not started it.
piecework submit --name queued --host --on-failure 'touch noticed' --shell -- 'echo queued; [ -e fixed ]'
eventually '[ -e noticed ]'
piecework why | grep '^job/queued'
piecework logs | equals queued
exits 1 piecework results
touch fixed
piecework rerun queued
piecework results | equals queued

mkdir other
(cd other && piecework run --host -- echo elsewhere && piecework results | equals elsewhere)
piecework results | equals queued
(cd .. && piecework results | equals elsewhere)

# A later Job of the same name from another directory does not take its place.
piecework run --name shared --host -- echo mine
(cd other && piecework submit --name shared --host -- echo theirs && piecework wait shared)
piecework results | equals mine

# An empty variable is not an omitted name.
exits 2 piecework results ''
exits 2 piecework wait
