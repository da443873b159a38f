#!/usr/bin/env bash
# Fails if the modules in src import each other in a cycle, and prints it. Imports of types count too.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/src"
# Each line is a module and one that it imports. tsort cannot order a graph that has a cycle.
grep -oE "'\./[^']+\.js'" -- *.ts | sed -E "s|:'\./(.+)\.js'| \1.ts|" | tsort > /dev/null
