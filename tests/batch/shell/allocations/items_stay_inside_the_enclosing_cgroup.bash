outer=/sys/fs/cgroup/memory$(sed -n 's/.*:memory://p' /proc/self/cgroup)
limited=$(mktemp -d -p $outer)
trap 'echo $$ > $outer/tasks; find $limited -type d -delete' EXIT
chmod 755 $limited
echo 600M > $limited/memory.limit_in_bytes
echo 0 > $limited/memory.swappiness
mkdir $limited/step
echo $$ > $limited/step/tasks

exits 2 piecework run --host --memory 1Gi -- true
grep 'at most 600Mi' err
SLURM_CPUS_ON_NODE=1 SLURM_MEM_PER_CPU=500 exits 2 piecework run --host --memory 1Gi -- true
grep 'at most 500Mi' err
piecework run --host -- grep :memory: /proc/self/cgroup | grep "${limited##*/}/piecework/"

# The items of another user get no cgroup of their own.
rm -r ../data; chown nobody .. .
user='setpriv --reuid=65534 --regid=65534 --clear-groups'
for batch in off 2; do
    exits 1 $user piecework run --name a --host --array 1-1 --batch $batch -- \
        sh -c 'exec tail /dev/zero'
    $user piecework why a | grep OOMKilled
done
