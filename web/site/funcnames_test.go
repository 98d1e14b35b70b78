package main

import (
	"encoding/binary"
	"slices"
	"testing"
)

func TestOnlyTypeArgumentsOfFunctionsAreBlanked(t *testing.T) {
	memory := func(names string) []byte {
		header := slices.Concat(pcHeader, make([]byte, namesOffsetAt-len(pcHeader)))
		header = binary.LittleEndian.AppendUint64(header, namesOffsetAt+8+8)
		header = binary.LittleEndian.AppendUint64(header, uint64(namesOffsetAt+8+8+len(names)))
		return slices.Concat([]byte("a[0]"), header, []byte(names), []byte("b[1]"))
	}
	got := memory("main.f\x00a.(*T[[]int]).Get\x00")
	blankTypeArguments(got)
	if want := memory("main.f\x00a.(*T[.....]).Get\x00"); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
