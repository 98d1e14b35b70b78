package main

import (
	"bytes"
	"encoding/binary"
)

// pcHeader begins the table with which Go's runtime prints stack traces: a magic number, and the sizes of an
// instruction and a pointer in WebAssembly.
var pcHeader = []byte{0xf1, 0xff, 0xff, 0xff, 0, 0, 1, 8}

// The header has the offsets of the function names and the file names at these positions. The offset of what follows
// each list comes next.
const namesOffsetAt, filesOffsetAt = 32, 48

// namesAt returns a list of that table, whose names end with a zero. It is nil if there is no table.
func namesAt(memory []byte, offsetAt int) []byte {
	at := bytes.Index(memory, pcHeader)
	if at < 0 || at+offsetAt+16 > len(memory) {
		return nil
	}
	table := memory[at:]
	from, to := binary.LittleEndian.Uint64(table[offsetAt:]), binary.LittleEndian.Uint64(table[offsetAt+8:])
	if from > to || to > uint64(len(table)) {
		return nil
	}
	return table[from:to]
}

// blankTypeArguments overwrites the type arguments in the names of generic functions, so that they compress to almost
// nothing. The runtime prints them as "..." anyway.
func blankTypeArguments(memory []byte) {
	for name := range bytes.SplitSeq(namesAt(memory, namesOffsetAt), []byte{0}) {
		if open := bytes.IndexByte(name, '['); open >= 0 {
			for i := bytes.LastIndexByte(name, ']') - 1; i > open; i-- {
				name[i] = '.'
			}
		}
	}
}

// blankForeignFiles does the same with the file names of other modules. A stack trace still names their functions.
func blankForeignFiles(memory []byte) {
	for name := range bytes.SplitSeq(namesAt(memory, filesOffsetAt), []byte{0}) {
		if bytes.HasSuffix(name, []byte(".go")) && !bytes.HasPrefix(name, []byte("towtank/")) {
			copy(name, bytes.Repeat([]byte{'.'}, len(name)))
		}
	}
}
