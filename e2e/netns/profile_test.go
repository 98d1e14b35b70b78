//go:build linux

package netns

import (
	"cmp"
	"debug/elf"
	"debug/gosym"
	"encoding/binary"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// profileIfEnabled calls run, under profile if TOWTANK_PROFILE is set.
func profileIfEnabled(tb testing.TB, name string, run func()) {
	if os.Getenv("TOWTANK_PROFILE") == "" {
		run()
	} else {
		profile(tb, name, run)
	}
}

// profile logs the functions in which the first processor spends its time while run runs. It samples with the kernel's
// cpu-clock, which in a guest counts instructions. Guests have no perf program.
func profile(tb testing.TB, name string, run func()) {
	const (
		periodNanoseconds = 100_000
		pages             = 1024 // 174,762 samples
		shown             = 40
	)
	attr := unix.PerfEventAttr{Type: unix.PERF_TYPE_SOFTWARE, Config: unix.PERF_COUNT_SW_CPU_CLOCK,
		Sample: periodNanoseconds, Sample_type: unix.PERF_SAMPLE_IP | unix.PERF_SAMPLE_TID}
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

	kernel := kernelSymbols(tb)
	programs := map[uint32]symbolTable{}
	samples := map[string]int{}
	total := 0
	written := (*unix.PerfEventMmapPage)(unsafe.Pointer(&ring[0])).Data_head
	for records := ring[os.Getpagesize():][:written]; len(records) > 0; {
		if binary.NativeEndian.Uint32(records) == unix.PERF_RECORD_SAMPLE {
			address := binary.NativeEndian.Uint64(records[8:])
			pid := binary.NativeEndian.Uint32(records[16:])
			symbols := kernel
			if address < kernel[0].address {
				if programs[pid] == nil {
					programs[pid] = programSymbols(pid)
				}
				symbols = programs[pid]
			}
			samples[symbols.at(address)]++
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
	name    string // followed by its module or process in brackets, if it has one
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
	return table.sorted()
}

// programSymbols returns the functions of a process. A program that is not written in Go counts as one function.
func programSymbols(pid uint32) symbolTable {
	path, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid)) // the process may have ended
	process := fmt.Sprintf(" [%s:%d]", filepath.Base(path), pid)
	table := symbolTable{{0, "(userspace)" + process}}
	program, err := elf.Open(path)
	if err != nil {
		return table
	}
	defer program.Close()
	section := program.Section(".gopclntab")
	if section == nil {
		return table
	}
	data, err := section.Data()
	if err != nil {
		return table
	}
	symbols, err := gosym.NewTable(nil, gosym.NewLineTable(data, program.Section(".text").Addr))
	if err != nil {
		return table
	}
	for _, f := range symbols.Funcs {
		name, _, _ := strings.Cut(f.Name, "[") // without type arguments
		table = append(table, symbol{f.Entry, name + process})
	}
	return table.sorted()
}

func (t symbolTable) sorted() symbolTable {
	slices.SortFunc(t, func(a, b symbol) int { return cmp.Compare(a.address, b.address) })
	return t
}

func (t symbolTable) at(address uint64) string {
	i, _ := slices.BinarySearchFunc(t, address+1, func(s symbol, a uint64) int { return cmp.Compare(s.address, a) })
	return t[i-1].name
}
