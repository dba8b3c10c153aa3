mkdir -p project/{.ssh,sub/.aws}
touch project/{.env,.env.example,.netrc,.ssh/id_ed25519,sub/.aws/credentials}
list() { piecework run --host --upload project --shell -- "find . -type f | sort | xargs; : $*"; }

exits 2 list
grep '\.env, \.netrc, \.ssh/.* may hold credentials.*!/\.env to upload it' err

exits 2 piecework run --host --upload project/sub/.aws -- true
grep 'credentials may hold credentials' err

printf '%s\n' .netrc '!/.ssh/' .aws > project/.pieceworkignore
echo .env > project/.gitignore
kept='./.env.example ./.gitignore ./.pieceworkignore ./.ssh/id_ed25519'
list | equals "$kept"
# Naming a file overrides the ignore files, but does not decide about credentials.
list .netrc sub/.aws/credentials | equals "$kept"
exits 2 list .env
grep '\.env may hold credentials' err

export PIECEWORK_DATA_DIR=$PWD/project/state
piecework run --host -- true
list state | equals "$kept"
exits 2 piecework run --host --upload project/state -- true
grep 'is a data directory' err
