#!/bin/sh
# Save one encrypted snapshot into the directory $1, and keep the newest 24 (ETCD_BACKUP_KEEP).
# That directory never holds an unencrypted file. For more, see docs/operate/back-up.md.
#
# Create the key once, and keep a copy away from the backups:
#     openssl rand -hex -out /etc/etcd/backup.key 32
# In a crontab:
#     ETCDCTL_ENDPOINTS=http://127.0.0.1:2379
#     ETCD_BACKUP_KEY=/etc/etcd/backup.key
#     0 * * * * /usr/local/bin/etcd-backup.sh /var/backups/etcd
# To restore (this verifies the snapshot's SHA-256):
#     openssl enc -d -aes-256-cbc -pbkdf2 -pass file:backup.key -in etcd-DATE.db.enc -out backup.db
#     kvorum restore --store=backup.db --data-dir=restored --all-members
set -eu
umask 077
keep=${ETCD_BACKUP_KEEP:-24}
plain=$(mktemp -d)
trap 'rm -rf "$plain"' EXIT
name=etcd-$(date -u +%Y%m%d-%H%M%S-%N).db
etcdctl snapshot save "$plain/$name"
openssl enc -aes-256-cbc -pbkdf2 -pass "file:$ETCD_BACKUP_KEY" -in "$plain/$name" -out "$1/$name.part"
mv "$1/$name.part" "$1/$name.enc"
ls -1 "$1"/etcd-*.db.enc | head -n "-$keep" | xargs -r rm --
