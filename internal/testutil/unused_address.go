package testutil

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"syscall"
	"testing"
)

// UnusedAddress returns an address on 127.0.0.1 for a server that starts later.
// Its port is below the ephemeral range, so that the system does not assign it
// to another socket in the meantime. On Linux, no other test gets the port until
// this one ends.
func UnusedAddress(t testing.TB) string {
	t.Helper()
	for range 100 {
		address := fmt.Sprint("127.0.0.1:", 2000+rand.IntN(8000))
		if claim(t, address) && CanListen(address) {
			return address
		}
	}
	t.Fatal("no unused port")
	return ""
}

// claim reserves address among the tests of all processes until the test ends,
// and reports whether it was free. Only one socket can have a given name in
// Linux's abstract namespace.
func claim(t testing.TB, address string) bool {
	if runtime.GOOS != "linux" {
		return true
	}
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "unix", "@gowaypoint-"+address)
	if err != nil {
		return false
	}
	t.Cleanup(func() { _ = l.Close() })
	return true
}

// CanListen reports whether a TCP server can listen on address.
func CanListen(address string) bool {
	// Before it first uses a process, package os forks to test for pidfd support,
	// without taking the lock below. Trigger that test while no socket is open.
	if self, err := os.FindProcess(os.Getpid()); err == nil {
		_ = self.Release() // only closes a descriptor
	}
	// A child process that is forked during the check would keep the address in
	// use until it calls exec. On some other systems, Listen takes this lock
	// itself.
	if runtime.GOOS == "linux" {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	l, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", address)
	if err != nil {
		return false
	}
	return l.Close() == nil
}
