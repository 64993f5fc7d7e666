package testutil

import (
	"errors"
	"net"
	"runtime"
	"syscall"
	"testing"
)

func TestClosedAddressRefusesConnections(t *testing.T) {
	if _, err := net.Dial("tcp", ClosedAddress(t)); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("Dial returned %v, want connection refused", err)
	}
}

func TestClosedAddressStaysReserved(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("other systems let a program listen on the port if it names the port explicitly")
	}
	if _, err := net.Listen("tcp", ClosedAddress(t)); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("Listen returned %v, want address in use", err)
	}
}
