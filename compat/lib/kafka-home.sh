#!/bin/bash
# Creates compat/target/kafka-home with Apache Kafka 4.4.0 and its console tools, and prints its path: libs/ (jars from Maven Central, or a
# link to $KAFKA_LIBS), bin/kafka-*.sh, and classes/ (the Java programs next to this script). Only creates what is missing.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
home=$(cd "$here/.." && pwd)/target/kafka-home
mkdir -p "$home/classes"

# Only one process at a time creates files. Its children inherit the lock.
exec 9>"$home/lock"
flock 9

if [ -n "${KAFKA_LIBS:-}" ] && [ ! -e "$home/libs" ]; then
  ln -sfn "$KAFKA_LIBS" "$home/libs"
elif [ ! -L "$home/libs" ] && ! cmp -s "$here/kafka-home.pom.xml" "$home/libs/pom.xml"; then
  # The jars are missing, or are those of an older list.
  rm -rf "$home/libs.part"
  mvn -q -B -f "$here/kafka-home.pom.xml" dependency:copy-dependencies \
    -DoutputDirectory="$home/libs.part" -DincludeScope=runtime >"$home/mvn.log" 2>&1 \
    || { echo "kafka-home.sh: Maven could not fetch Kafka's jars:" >&2; tail -20 "$home/mvn.log" >&2; exit 1; }
  cp "$here/kafka-home.pom.xml" "$home/libs.part/pom.xml"
  rm -rf "$home/libs"
  mv "$home/libs.part" "$home/libs"
fi

new=$home/new
rm -rf "$new"
mkdir -p "$new/bin" "$new/config"
cat >"$new/config/log4j2.properties" <<'L'
rootLogger.level=${sys:kafka.loglevel:-WARN}
rootLogger.appenderRef.c.ref=C
appender.c.type=Console
appender.c.name=C
appender.c.target=SYSTEM_ERR
appender.c.layout.type=PatternLayout
appender.c.layout.pattern=[%d] %p %m (%c)%n
L

# java_command in jvm.py explains the options of the JVM.
cat >"$new/bin/kafka-run-class.sh" <<L
#!/bin/bash
exec java \${KAFKA_HEAP_OPTS:--Xmx256m} -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:SharedArchiveFile="$home/classes.jsa" \\
  -Xlog:disable -Xlog:all=error:stderr --illegal-native-access=allow \${KAFKA_OPTS:-} \\
  -Dlog4j2.configurationFile="$home/config/log4j2.properties" -cp "$home/libs/*" "\$@"
L
grep -v '^#' "$here/kafka-tools.txt" | while read -r tool class; do
  printf '#!/bin/bash\nexec "$(dirname "$0")/kafka-run-class.sh" %s "$@"\n' "$class" >"$new/bin/$tool.sh"
done
chmod +x "$new"/bin/*.sh
# Other processes may be reading the files, so they are only replaced if they have changed.
for part in bin config; do
  if ! diff -qr "$new/$part" "$home/$part" >/dev/null 2>&1; then
    rm -rf "${home:?}/$part"
    mv "$new/$part" "$home/$part"
  fi
done
rm -rf "$new"

outdated=()
for source in "$here"/*.java; do
  class=$home/classes/$(basename "$source" .java).class
  if [ "$source" -nt "$class" ] || [ "$home/libs" -nt "$class" ]; then outdated+=("$source"); fi
done
if [ ${#outdated[@]} -gt 0 ]; then
  javac -J-XX:+UseSerialGC -J-XX:TieredStopAtLevel=1 -proc:none -nowarn -cp "$home/libs/*:$home/classes" -d "$home/classes" "${outdated[@]}"
fi

# An archive of loaded classes saves half of the CPU time of each start. It depends on the JVM and the jars. Everything works without it, so
# a failure is not repeated.
archive=$home/classes.jsa
origin=$(stat -Lc '%n %s %Y' "$(readlink -f "$(command -v java)")" "$home/libs")
if [ "$origin" != "$(cat "$home/archive.origin" 2>/dev/null)" ]; then
  work=$home/archive
  rm -rf "$work" "$archive.part"
  mkdir "$work"
  timeout --foreground --kill-after=5 300 java -Xmx512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Xlog:disable -XX:ArchiveClassesAtExit="$archive.part" \
    -Dlog4j2.configurationFile="$home/config/log4j2.properties" -cp "$home/libs/*" "$here/ClassArchive.java" "$work" >"$home/archive.log" 2>&1 || true
  rm -rf "$work"
  if [ -e "$archive.part" ]; then
    mv -f "$archive.part" "$archive"
  else
    echo "kafka-home.sh: failed to archive the classes, so tools start more slowly: see $home/archive.log." \
      "To try again, delete $home/archive.origin." >&2
  fi
  echo "$origin" >"$home/archive.origin"
fi
echo "$home"
