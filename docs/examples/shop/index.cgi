#!/bin/sh
# A request to /?order places an order. Every answer shows how many orders the database has.
[ "$QUERY_STRING" = order ] && new=1 || new=0
orders=$(printf 'INCRBY orders %d\r\nQUIT\r\n' $new | nc -w 2 db 6379 | sed -n 's/^:\([0-9]*\).*/\1/p')
printf 'Content-Type: text/plain\r\n\r\n'
echo "Welcome to the shop. Orders: ${orders:-unavailable}"
