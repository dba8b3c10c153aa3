# Another directory has used the name since.
mkdir other
piecework submit --name first --host -- true
piecework wait first
(cd other && piecework submit --name first --host -- false && exits 1 piecework wait first)
piecework submit --name second --after first --host -- echo ran
piecework wait second

# A local run has taken the name of a Job that the server still has.
exits 1 piecework run --name second --host -- false
exits 0 piecework submit --name third --after second --host -- echo ran
grep 'job/second has already failed' err
exits 1 piecework wait third

piecework submit --name twice --host -- true
piecework wait twice
uid=$(piecework get job/twice -o 'jsonpath={.metadata.uid}')
piecework rerun twice -- echo changed
exits 2 piecework rerun twice-rerun-0
grep 'rerun with another command' err
piecework delete "$uid" -o name | xargs | equals 'job.batch/twice-rerun-1 job.batch/twice'
