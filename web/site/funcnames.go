package main

import (
	"bytes"
	"encoding/binary"
)

// pcHeader begins the table with which Go's runtime prints stack traces: a magic number, and the sizes of an
// instruction and a pointer in WebAssembly.
var pcHeader = []byte{0xf1, 0xff, 0xff, 0xff, 0, 0, 1, 8}

// The header has the offsets of the function names, and of what follows them, at these positions.
const namesOffsetAt, namesEndAt = 32, 40

// blankTypeArguments overwrites the type arguments in the names of generic functions, so that they compress to almost
// nothing. The runtime prints them as "..." anyway.
func blankTypeArguments(memory []byte) {
	at := bytes.Index(memory, pcHeader)
	if at < 0 || at+namesEndAt+8 > len(memory) {
		return
	}
	table := memory[at:]
	from, to := binary.LittleEndian.Uint64(table[namesOffsetAt:]), binary.LittleEndian.Uint64(table[namesEndAt:])
	if from > to || to > uint64(len(table)) {
		return
	}
	for name := range bytes.SplitSeq(table[from:to], []byte{0}) {
		if open := bytes.IndexByte(name, '['); open >= 0 {
			for i := bytes.LastIndexByte(name, ']') - 1; i > open; i-- {
				name[i] = '.'
			}
		}
	}
}
