mkdir -p source/data
for name in kept edited removed renamed; do echo $name > source/data/$name; done
# The edit keeps the size and the time of the file.
echo '[ "$(cat data/* | xargs)" = "edited kept removed renamed" ]
    [ "$(ls -A .. . | xargs)" = ".: data item ..: work" ]
    stat -c %z data/kept
    cp -p data/edited ../.copy; echo EDITED > data/edited; touch -r ../.copy data/edited
    rm data/removed; mv data/renamed data/.hidden' > source/item
for mode in --host '--image busybox'; do
    exits 0 piecework run $mode --upload source --batch off --array 1-12 -j1 -- sh -e item
    # A Pod copies the upload if it starts before the last one has offered its directory.
    [ "$(sort -u out | wc -l)" -lt 12 ]
done

# Directories get back their times, and lose their extended attributes.
touch -d @1000000000 source/data
echo 'import os
assert os.stat("data").st_mtime == 1e9 and "user.mark" not in os.listxattr("data") + os.listxattr(".")
os.utime("data", (5, 5))
if os.environ["PIECEWORK_INDEX"] in "23":
    os.setxattr("data" if os.environ["PIECEWORK_INDEX"] == "2" else ".", "user.mark", b"1")' > source/mark.py
for batch in off 4; do
    piecework run --host --upload source --batch $batch --array 1-4 -j1 -- /usr/bin/python3 mark.py
done
