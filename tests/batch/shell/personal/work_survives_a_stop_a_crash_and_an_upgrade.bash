piecework submit --name a --host --array 1-2 -j1 -- sh -c "echo {} >> runs; $gate"
eventually '[ -e started ]'
exits 0 piecework server --stop
grep 'still runs 1 Pod (default/a-' err
exits 0 piecework why a
grep 'stopped.*server --start' err
exits 2 piecework cancel a
exits 2 piecework wait a
has_ended $(server_pid)
piecework server --start

kill -KILL $(server_pid)
eventually 'has_ended $(server_pid)'
exits 0 piecework why a
grep 'has been restarted' err

old=$(server_pid)
cp ../../bin/piecework ../../bin/new
mv ../../bin/new ../../bin/piecework
piecework wait $(piecework submit --host -- true)
server_pid | equals $old

# Any command replaces the server of another build, even if that has the same version.
cp ../../bin/piecework ../../bin/new
echo >> ../../bin/new
mv ../../bin/new ../../bin/piecework
exits 0 piecework queue
grep 'Restarting your personal server in version' err
has_ended $old

cp ../data/server.json record
echo '{"state":' > ../data/server.json
for command in queue 'submit --host -- true' 'server --stop'; do
  exits 2 piecework $command
  grep 'cannot read .*/server.json' err
done
cp record ../data/server.json

touch go
piecework wait a
xargs < runs | equals '1 2'
