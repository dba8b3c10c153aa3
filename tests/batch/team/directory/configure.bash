test etc -ef /etc
printf '%s\n' "$1"/lib/*-linux-* "$1"/usr/lib/*-linux-* >/etc/ld.so.conf.d/openldap.conf
ldconfig -X
mkdir -p /run/nslcd database
mount -t tmpfs nslcd /run/nslcd
printf 'uri ldap://127.0.0.1:%s\nbase o=lab\nreconnect_retrytime 1\n' "$2" >/etc/nslcd.conf
cat >slapd.conf <<EOF
include $1/etc/ldap/schema/core.schema
include $1/etc/ldap/schema/cosine.schema
include $1/etc/ldap/schema/nis.schema
modulepath $1/usr/lib/ldap
moduleload back_mdb
database mdb
suffix o=lab
directory $PWD/database
EOF
"$1/usr/sbin/slapadd" -f slapd.conf <<EOF
dn: o=lab
objectClass: organization

dn: uid=carol,o=lab
objectClass: account
objectClass: posixAccount
cn: carol
uidNumber: 42004
gidNumber: 42004
homeDirectory: $PWD/home/carol

dn: cn=lab,o=lab
objectClass: posixGroup
gidNumber: 42000
memberUid: alice
memberUid: carol
EOF
install -d -m 700 -o 42004 -g 42004 home/carol
groupdel lab
sed -i -E "s/^(passwd|group):.*/\1: $3/" /etc/nsswitch.conf
