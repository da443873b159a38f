// Package backupstore keeps the history of a set of files in a directory or a bucket, for continuous backups.
//
// A chain is a sequence of records, each of which changes some files. The first starts from nothing. A record after
// which the files are consistent is a point. Objects are never changed, and only whole chains are deleted.
//
// # Objects
//
// This is version 1 of the format. Each chain has a directory chain-CCCCCCCC, which depends on no other, so it can be
// copied alone. Chains and records count from 1. The directory holds these objects:
//
//   - NNNNNNNNN.record is record N of the chain.
//   - SHA256.data has at most 8 MiB of logs and checkpoints, and is named by their SHA-256. One that no record names
//     tests the store.
//   - millrace-pruned is empty. The chain is being deleted, and readers ignore it.
//   - millrace-kept is empty. The source's history changed after this chain, so it is never pruned.
//   - millrace-damaged is empty. The backup has found damage in this chain, and does not continue it.
//
// In a directory, a write that was killed leaves one of these names with .DIGITS.unfinished appended, which is deleted
// with its chain. Files with other names are never read or deleted.
//
// # Records
//
// Applying records 1 to N of chain C gives the broker's data directory at the point C/N, without its index files.
//
// A record starts with the line "millrace backup-record VERSION BYTES XXHASH64", and continues with gzip-compressed
// JSON, which "tail -n +2 FILE | zcat" shows. An unknown version is refused. A missing field has the value zero, and
// xxHash64 checksums are decimal strings. The fields are:
//
//   - chain, number: as in the name.
//   - previous: the SHA-256 of the preceding record's object.
//   - head.cut: the point's time.
//   - head.created: when copying began.
//   - head.node: the ID of the cluster or data directory.
//   - head.format, head.level: what the data requires of a broker.
//   - head.access: the source has users that are left out.
//   - unfinished: the record saves the progress of a long copy, and is not a point.
//   - missing: the topics whose files must be ignored at this point.
//   - replaces: in a chain's first point, the chain and number of the last record of the chain before it.
//   - writer, every: the source and machine of the backup, and its --every in nanoseconds.
//   - steady: the time by a clock that starts at the store's first point, and advances only while a backup runs. If it
//     is absent, the cut stands in.
//   - verified: how many records of the chain had been read back.
//   - unordered: somewhere up to this record, a cut is earlier than the one before it.
//   - objects: the sha256 and size of each data object that the changes use.
//   - changes: the changed files, to be applied in order.
//
// A change has these fields:
//
//   - key: identifies a file within the chain, although its name differs between replicas.
//   - name, size: the file's path and size after the change. Without a name, the file is removed.
//   - data: the whole content of a small file, in base64.
//   - extents: the content of any other file, in ranges of at most 1 MiB. Each has object (an index into objects), pos,
//     size and xxhash64.
//   - append: the extents follow the earlier content instead of replacing it.
//   - sum, sum_pos: for the writer, the xxHash64 and position of a segment's last frame without its final 12 bytes, of
//     a checkpoint's first 128 bytes, or of a small file.
//
// # Writing
//
// Data objects are written before the record that names them, so a crash never leaves a record without its data.
//
// No object is overwritten, so two backups into one store cannot corrupt each other. The storage must therefore be able
// to create a name only if it is free. A directory needs hard links. An S3 service needs conditional writes
// (If-None-Match: *), and is refused if it lets the backup overwrite an object.
//
// Each upload to S3 is a single PutObject, so there are no multipart uploads to clean up. Except in a directory bucket,
// it has a Content-MD5 header, as S3 Object Lock requires.
package backupstore
