podman tag "$(cd ~/.. && podman pull --quiet oci:postgres)" docker.io/library/postgres:15
mkdir app k8s
cp ~/../migration.yaml k8s
# Like many frameworks, the program does not pass on what the database has said.
cat > app/Containerfile <<'END'
FROM postgres:15
COPY schema.sql /
CMD psql -qtA -v ON_ERROR_STOP=1 -f /schema.sql 2>/dev/null || { echo migration failed; exit 1; }
END
build() { echo "$1" > app/schema.sql; podman build --quiet --tag migrate:dev app; }
migrate() { piecework run --images-from podman k8s; }

build 'CREATE TABLE orders (id serail); SELECT count(*) FROM orders;'
exits 1 migrate
mv err report
exits 1 grep serail report
sh -c "$(grep -o -m1 'piecework logs pod/.*' report)" 2>&1 | grep 'type "serail" does not exist'

build 'CREATE TABLE orders (id serial); SELECT count(*) FROM orders;'
sh -c "$(grep -o -m1 'piecework rerun.*' report)" | equals 0
migrate | equals 0
