//go:build linux

package netns

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// profile logs the kernel functions in which the first processor spends its time while a function runs. It samples
// with the kernel's cpu-clock, which in a guest counts instructions. Guests have no perf program.
func profile(tb testing.TB, name string, run func()) {
	const (
		periodNanoseconds = 100_000
		pages             = 512 // 131,072 samples
		shown             = 25
	)
	attr := unix.PerfEventAttr{Type: unix.PERF_TYPE_SOFTWARE, Config: unix.PERF_COUNT_SW_CPU_CLOCK,
		Sample: periodNanoseconds, Sample_type: unix.PERF_SAMPLE_IP}
	attr.Size = uint32(unsafe.Sizeof(attr))
	fd, err := unix.PerfEventOpen(&attr, -1, 0, -1, unix.PERF_FLAG_FD_CLOEXEC)
	if err != nil {
		tb.Fatalf("perf_event_open: %v", err)
	}
	defer unix.Close(fd)
	ring, err := unix.Mmap(fd, 0, (1+pages)*os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		tb.Fatalf("mapping the samples: %v", err)
	}
	defer unix.Munmap(ring)
	run()
	if err := unix.IoctlSetInt(fd, unix.PERF_EVENT_IOC_DISABLE, 0); err != nil {
		tb.Fatal(err)
	}

	symbols, samples, total := kernelSymbols(tb), map[string]int{}, 0
	written := (*unix.PerfEventMmapPage)(unsafe.Pointer(&ring[0])).Data_head
	for records := ring[os.Getpagesize():][:written]; len(records) > 0; {
		if binary.NativeEndian.Uint32(records) == unix.PERF_RECORD_SAMPLE {
			samples[symbols.at(binary.NativeEndian.Uint64(records[8:]))]++
			total++
		}
		records = records[binary.NativeEndian.Uint16(records[6:]):]
	}
	modules := map[string]int{}
	for function, n := range samples {
		if _, module, found := strings.Cut(function, " "); found {
			modules[module] += n
		}
	}
	maps.Copy(samples, modules)
	busiest := slices.SortedFunc(maps.Keys(samples), func(a, b string) int { return samples[b] - samples[a] })
	fmt.Printf("profile of %s, %d samples:\n", name, total) // the log of a benchmark is cut after ten lines
	for _, function := range busiest[:min(shown, len(busiest))] {
		fmt.Printf("%7d %s\n", samples[function], function)
	}
}

type symbol struct {
	address uint64
	name    string // followed by its module in brackets, if it has one
}

type symbolTable []symbol

func kernelSymbols(tb testing.TB) (table symbolTable) {
	text, err := os.ReadFile("/proc/kallsyms")
	if err != nil {
		tb.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if address, err := strconv.ParseUint(fields[0], 16, 64); err == nil && strings.EqualFold(fields[1], "t") {
			table = append(table, symbol{address, strings.Join(fields[2:], " ")})
		}
	}
	slices.SortFunc(table, func(a, b symbol) int { return cmp.Compare(a.address, b.address) })
	return table
}

func (t symbolTable) at(address uint64) string {
	i, _ := slices.BinarySearchFunc(t, address+1, func(s symbol, a uint64) int { return cmp.Compare(s.address, a) })
	if i == 0 {
		return "(userspace)"
	}
	return t[i-1].name
}
