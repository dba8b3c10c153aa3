for option in --after=other --resume --interactive --tty --gang=2; do
    exits 2 schedule $option --host -- true
    grep "^error: .*${option%=*}" err
done
exits 2 schedule job.yaml
refuse() {
    exits 2 piecework submit --name "${3-a}" --schedule "$1" --host -- true
    grep "$2" err
}
refuse @reboot systemd
refuse '0 0 30 2 *' 'no date matches'
refuse @daily 'at most 52' "$(printf 'a%.0s' {1..53})"
TZ=XYZ-3 refuse @daily 'time zone has no known name'
piecework submit --dry-run --name a --schedule '0 3 * * fri-sun' --image busybox |
    grep -F '0 3 * * 5,6,0'
