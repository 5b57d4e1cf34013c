#!/bin/sh
# Usage: php-site.sh HOST:PORT DIRECTORY RELEASE
# Runs nginx and PHP-FPM as one instance. Its page hangs while the file "hang" is beside DIRECTORY.
set -eu
mkdir -p "$2"
cd "$2"
echo '<?php echo "ok";' >health.php
case $3 in
slow) echo '<?php sleep(1); echo "ok";' >index.php ;;
hang) echo '<?php sleep(3600);' >index.php ;;
missing) ;;
*) echo '<?php if (file_exists("../hang")) sleep(3600); echo "ok";' >index.php ;;
esac
cat >fpm.conf <<END
[global]
error_log = $2/fpm.log
[site]
user = $(id -un)
listen = $2/fpm.sock
pm = ondemand
pm.max_children = 200
END
cat >nginx.conf <<END
daemon off; user $(id -un); pid $2/nginx.pid; events {}
http {
  access_log off;
  server { listen $1; root $2; location ~ \.php\$ { include /etc/nginx/fastcgi.conf; fastcgi_pass unix:$2/fpm.sock; } }
}
END
"$(find /usr/sbin -name 'php-fpm?*' | sort | tail -n 1)" -n -R -F -y "$2/fpm.conf" &
exec /usr/sbin/nginx -e stderr -c "$2/nginx.conf"
