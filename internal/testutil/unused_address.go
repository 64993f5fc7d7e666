package testutil

import (
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
)

// UnusedAddress returns an address on 127.0.0.1 for a server that starts later.
// Its port is below the ephemeral range, so that the system does not assign it
// to another socket in the meantime.
func UnusedAddress(t testing.TB) string {
	t.Helper()
	for range 100 {
		address := fmt.Sprint("127.0.0.1:", 2000+rand.IntN(8000))
		if l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", address); err == nil {
			NoError(t, l.Close())
			return address
		}
	}
	t.Fatal("no unused port")
	return ""
}
