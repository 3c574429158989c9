//go:build linux

// Runs a program with a delay before each fsync, fdatasync and synchronous pwritev2. Needs Linux 5.19, but not root.
//
//	slowdisk run 2ms PROGRAM ARGUMENT...   becomes PROGRAM, with the same process ID
//	slowdisk probe FILE                    prints the median time of a durable write, in nanoseconds
//
// A seccomp filter hands these calls to a child process, which lets each continue after the delay. LD_PRELOAD would
// miss direct system calls, and strace would also stop a Go program at each of its many signals.
package main

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The filter, the timer slack and the parent-death signal each belong to one thread.
func init() { runtime.LockOSThread() }

func main() {
	switch args := os.Args[1:]; {
	case len(args) >= 3 && args[0] == "run":
		run(must(time.ParseDuration(args[1])), args[2:])
	case len(args) == 2 && args[0] == "supervise":
		supervise(must(time.ParseDuration(args[1])))
	case len(args) == 2 && args[0] == "probe":
		fmt.Println(medianSyncTime(args[1]).Nanoseconds())
	default:
		log.Fatal("usage: slowdisk run DELAY PROGRAM ARGUMENT... | slowdisk probe FILE")
	}
}

func run(delay time.Duration, command []string) {
	supervisor := exec.Command(must(os.Executable()), "supervise", delay.String())
	supervisor.Stdin, supervisor.Stderr = installFilter(), os.Stderr
	supervisor.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(supervisor.Start())
	check(syscall.Exec(must(exec.LookPath(command[0])), command, os.Environ()))
}

// installFilter returns the file that announces the intercepted calls.
func installFilter() *os.File {
	const (
		load    = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		ifEqual = unix.BPF_JMP | unix.BPF_JEQ
		ifAny   = unix.BPF_JMP | unix.BPF_JSET
		// Offsets in struct seccomp_data, on little-endian machines.
		callNumber, sixthArgument = 0, 56
		// Signals must not restart the delay, and the filter must not turn on costly CPU mitigations.
		flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV |
			unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
	)
	filter := []unix.SockFilter{
		{Code: load, K: callNumber},
		{Code: ifEqual, K: unix.SYS_FSYNC, Jt: 4},
		{Code: ifEqual, K: unix.SYS_FDATASYNC, Jt: 3},
		{Code: ifEqual, K: unix.SYS_PWRITEV2, Jf: 3},
		{Code: load, K: sixthArgument},
		{Code: ifAny, K: unix.RWF_DSYNC | unix.RWF_SYNC, Jf: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	check(unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		log.Fatal("cannot install the seccomp filter: ", errno)
	}
	return os.NewFile(listener, "seccomp")
}

// The kernel's struct seccomp_notif.
type notification struct {
	id uint64
	_  [72]byte
}

// The kernel's struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     [12]byte
	flags uint32
}

// supervise delays the calls that standard input announces. Their delays overlap, as on a network disk.
func supervise(delay time.Duration) {
	type heldCall struct {
		id  uint64
		due time.Time
	}
	var held []heldCall
	check(unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0))
	for {
		// Go's own timers are only accurate to a millisecond.
		var timeout *unix.Timespec
		if len(held) > 0 {
			timeout = new(unix.NsecToTimespec(max(0, time.Until(held[0].due).Nanoseconds())))
		}
		ready, err := unix.Ppoll([]unix.PollFd{{Fd: int32(unix.Stdin), Events: unix.POLLIN}}, timeout, nil)
		if err != unix.EINTR {
			check(err)
		}
		var call notification
		if ready > 0 && ioctl(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)) {
			held = append(held, heldCall{call.id, time.Now().Add(delay)})
		}
		for ; len(held) > 0 && time.Until(held[0].due) <= 0; held = held[1:] {
			resume := response{id: held[0].id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			ioctl(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&resume))
		}
	}
}

// ioctl returns false if a signal has ended the intercepted call.
func ioctl(request uintptr, argument unsafe.Pointer) bool {
	for {
		switch _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(unix.Stdin), request, uintptr(argument)); errno {
		case 0, unix.ENOENT:
			return errno == 0
		case unix.EINTR:
		default:
			log.Fatal("cannot delay a sync: ", errno)
		}
	}
}

func medianSyncTime(path string) time.Duration {
	file := must(os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600))
	defer os.Remove(path)
	block, times := make([]byte, 4096), make([]time.Duration, 51)
	for i := range times {
		started := time.Now()
		must(file.WriteAt(block, 0))
		check(unix.Fdatasync(int(file.Fd())))
		times[i] = time.Since(started)
	}
	slices.Sort(times)
	return times[len(times)/2]
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
