package main

import (
	"fmt"
	"reflect"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// privateField returns a pointer to an unexported field of a Kubernetes struct. The first argument points to the
// struct. The path lists the field names that lead to the field, through nested struct pointers. privateField panics if
// Kubernetes has renamed the field or changed its type.
func privateField[T any](pointer any, path ...string) *T {
	v := reflect.ValueOf(pointer)
	for _, name := range path {
		v = v.Elem().FieldByName(name)
		if !v.IsValid() {
			panic(fmt.Sprintf("%T has no field %v", pointer, path))
		}
	}
	if want := reflect.TypeFor[T](); v.Type() != want {
		panic(fmt.Sprintf("field %v of %T: found type %s, want %s", path, pointer, v.Type(), want))
	}
	return (*T)(v.Addr().UnsafePointer())
}

// withoutSockets calls f on a thread that cannot open sockets. The proxier's constructor would otherwise open a netlink
// socket, look for an nfacct counter on the real host, and never close the socket.
func withoutSockets(f func()) error {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_SOCKET, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
		if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			done <- fmt.Errorf("setting no_new_privs: %w", err)
			return
		}
		program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
		_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(program)))
		if errno != 0 {
			done <- fmt.Errorf("installing a seccomp filter: %w", errno)
			return
		}
		f()
		done <- nil
	}()
	return <-done
}
