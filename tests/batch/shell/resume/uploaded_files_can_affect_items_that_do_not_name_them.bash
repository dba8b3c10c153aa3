resume() { piecework run --name $1 --resume -k --host --upload . "${@:2}" 2> ~/err; }
refuses() { local code=0; "${@:2}" || code=$?; [ $code = 2 ] && grep -F "$1" ~/err; }
mkdir in
echo a > in/a
echo b > in/b
echo '. ./base.sh' > b.sh
echo 'echo old' > base.sh

resume sourced --each s=b.sh -- sh {}
echo 'echo new' > base.sh
refuses 'base.sh has changed (1 item)' resume sourced --each s=b.sh,base.sh -- sh {}

globbed() { resume globbed --each f=in/a,in/b "$@" --shell -- 'echo $(cat {}) of $(cat in/*)'; }
globbed
echo A > in/a
globbed --stale rerun | xargs | equals 'A of A b b of A b'

# The edit stays with its item when the rerun does not complete.
own() { resume own --each f=in/a,in/b "$@" --shell -- 'cat {}; [ ! -e ~/broken ]'; }
own
echo B > in/b
touch ~/broken
own --stale rerun && false
rm ~/broken
own | xargs | equals 'A B'

# A rerun that fails has removed the earlier files, and says how to get them.
collect() { resume collect --collect 'made/*' --array 1-2 "$@" --shell -- 'mkdir made; sh base.sh > made/{}'; }
collect
collect
echo 'exit 1' > base.sh
collect --stale rerun && false
eval "$(sed -n 's/^removed 2 collected files.*for a copy: //p' ~/err)"
cat piecework-conflicts/collect-rerun-*/made/* | xargs | equals 'new new'

# Such a copy makes no result stale.
echo 'echo newer' > base.sh
collect
echo 'echo newest' > base.sh
collect --stale rerun
eval "$(sed -n 's/^removed 2 collected files.*for a copy: //p' ~/err)"
collect
grep '2 of 2 done' ~/err
