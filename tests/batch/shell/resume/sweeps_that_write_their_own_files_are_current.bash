check() { piecework run --name a --host "$@"; piecework wait a; }
each() { check -j4 --each f=a.py,b.py,c.py,d.py "$@"; }
for name in a b c d; do echo 'import a, b # a.py' | tee $name.py > $name.txt; echo b.txt >> $name.txt; done
echo header | tee rows hits > best
echo 'echo $1 >> $2; sleep 0.$((RANDOM % 3))$RANDOM' > append.sh
printf '%s\n' '#!/usr/bin/env -S awk -f' 'BEGIN { if (ARGV[1] == "b.py") print "b" >> "hits" }' > rare.rb
chmod +x rare.rb

each -- sed -i 's/^/ /' {}
check -- sed -i 's/^/ /' a.py b.py
# Items that all see the same change could have witnessed an edit, so some must start later.
check -j2 --each f=a.py,b.py,c.py,d.py -- bash append.sh {} rows
check -j1 --each f=a.py,b.py,c.py -- ./rare.rb {}
each --shell -- 'echo {} > best'
each -- echo report {} > report
check -j1 --each f=a.txt,b.txt,c.txt,d.txt -- gzip {}
echo 'echo old' > built.sh
echo 'echo new' > source
check --shell -- 'cp source built.sh && sh ./built.sh'
