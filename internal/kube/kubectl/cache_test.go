//go:build unix

package kubectl

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// installLoggingKubectl is like installFakeKubectl. It returns a function that lists the
// first argument of each call.
func installLoggingKubectl(t *testing.T, script string) (calls func() string) {
	log := filepath.Join(t.TempDir(), "calls")
	installFakeKubectl(t, `echo "$1" >>`+log+"\n"+script)
	return func() string { return strings.Join(strings.Fields(testutil.ReadFile(t, log)), " ") }
}

func TestCacheSharesOnlyReadsUntilItEnds(t *testing.T) {
	calls := installLoggingKubectl(t, `printf %s "$*"`)
	ctx := WithCache(t.Context())
	run := func(commands ...string) {
		for _, command := range commands {
			out, err := DefaultCommand.Run(ctx, "", strings.Fields(command)...)
			if string(out) != command || err != nil {
				t.Errorf("%s: got %q and error %v, want its own output", command, out, err)
			}
		}
	}

	run("get pods", "get services", "get pods", "exec a", "exec a")
	EndCache(ctx)
	run("get pods", "get pods")
	if got, want := calls(), "get get exec exec get get"; got != want {
		t.Errorf("got the calls %q, want %q", got, want)
	}
}

func TestCacheSharesPortForward(t *testing.T) {
	calls := installLoggingKubectl(t, `echo "Forwarding from 127.0.0.1:40123 -> 15000"; exec sleep 600`)
	ctx := WithCache(t.Context())
	first := testutil.Must(DefaultCommand.ForwardPort(ctx, "shop", "pod/a", 15000))
	first.Close()
	second := testutil.Must(DefaultCommand.ForwardPort(ctx, "shop", "pod/a", 15000))
	if got := calls(); got != "port-forward" || second.Address != first.Address {
		t.Errorf("got the calls %q and the address %s, want one call and %s", got, second.Address, first.Address)
	}

	EndCache(ctx)
	select {
	case <-second.Done():
	default:
		t.Error("kubectl still runs after EndCache")
	}
}

func TestCacheReplacesPortForwardThatHasEnded(t *testing.T) {
	stop := filepath.Join(t.TempDir(), "stop")
	calls := installLoggingKubectl(t, `echo "Forwarding from 127.0.0.1:40123 -> 15000"
until rm `+stop+` 2>/dev/null; do sleep 0.05; done`)
	ctx := WithCache(t.Context())
	first := testutil.Must(DefaultCommand.ForwardPort(ctx, "shop", "pod/a", 15000))
	testutil.NoError(t, os.WriteFile(stop, nil, 0o600))
	<-first.Done()

	testutil.Must(DefaultCommand.ForwardPort(ctx, "shop", "pod/a", 15000)).Close()
	if got, want := calls(), "port-forward port-forward"; got != want {
		t.Errorf("got the calls %q, want %q", got, want)
	}
}
