package main

import (
	"encoding/binary"
	"errors"
	"slices"
)

// From the binary format of WebAssembly.
const (
	headerBytes = 8
	dataSection = 11
	opI32Const  = 0x41
	opEnd       = 0x0b
)

var errFormat = errors.New("the simulator's data section is not as Go's linker used to write it")

// joinSegments returns a WebAssembly module with its initial memory in a single data segment. Go's linker leaves out
// runs of zeros, which takes up to 100,000 segments. Their addresses compress far worse than the zeros do.
func joinSegments(module []byte) ([]byte, error) {
	r := &wasmReader{rest: module}
	out := slices.Clone(r.bytes(headerBytes))
	for len(r.rest) > 0 && r.err == nil {
		id := r.number()
		body := r.bytes(r.number())
		if id == dataSection {
			memory, err := initialMemory(body)
			if err != nil {
				return nil, err
			}
			blankTypeArguments(memory)
			blankForeignFiles(memory)
			oneSegmentAtZero := []byte{1, 0, opI32Const, 0, opEnd}
			body = appendSized(oneSegmentAtZero, memory)
		}
		out = appendSized(append(out, byte(id)), body)
	}
	return out, r.err
}

// initialMemory returns what a data section writes, from address 0.
func initialMemory(section []byte) (memory []byte, err error) {
	r := &wasmReader{rest: section}
	for range r.number() {
		mode, op, address, end := r.number(), r.number(), r.number(), r.number()
		if mode != 0 || op != opI32Const || end != opEnd {
			return nil, errFormat
		}
		data := r.bytes(r.number())
		memory = append(memory, make([]byte, max(0, address+len(data)-len(memory)))...)
		copy(memory[address:], data)
	}
	return memory, r.err
}

func appendSized(to, data []byte) []byte {
	return append(binary.AppendUvarint(to, uint64(len(data))), data...)
}

type wasmReader struct {
	rest []byte
	err  error
}

// number reads an integer in LEB128 that is not negative.
func (r *wasmReader) number() int {
	value, n := binary.Uvarint(r.rest)
	if n <= 0 {
		r.err = errFormat
		return 0
	}
	r.rest = r.rest[n:]
	return int(value)
}

func (r *wasmReader) bytes(n int) (out []byte) {
	if n > len(r.rest) {
		r.err = errFormat
		return nil
	}
	out, r.rest = r.rest[:n], r.rest[n:]
	return out
}
