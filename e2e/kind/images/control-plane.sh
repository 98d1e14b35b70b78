#!/bin/bash
# Runs the program that this file is named after, with arguments that suit a slow machine and Debian's etcd 3.5.
program=/usr/bin/${0##*/}
[ "$program" = /usr/bin/etcd ] || exec "$program" "$@" --leader-elect=false
args=(--unsafe-no-fsync)
for arg; do
  [[ $arg = --feature-gates* ]] || args+=("${arg/--watch-progress/--experimental-watch-progress}")
done
exec "$program" "${args[@]}"
