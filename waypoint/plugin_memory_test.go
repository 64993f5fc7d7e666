package waypoint_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// paddedPlugin returns a module that passes every request. It has codeKiB of code,
// and each of its instances has memoryMiB of memory. version only makes it unique.
func paddedPlugin(codeKiB int, memoryMiB uint64, version string) []byte {
	sized := func(b []byte) []byte { return append(binary.AppendUvarint(nil, uint64(len(b))), b...) }
	section := func(id byte, parts ...[]byte) []byte { return append([]byte{id}, sized(slices.Concat(parts...))...) }
	const pagesPerMiB = 16
	nops := slices.Concat([]byte{0}, bytes.Repeat([]byte{1}, codeKiB<<10), []byte{0x0b})
	return slices.Concat([]byte("\x00asm\x01\x00\x00\x00"),
		section(1, []byte{2, 0x60, 0, 0, 0x60, 1, 0x7f, 1, 0x7f}),
		section(3, []byte{2, 0, 1}),
		section(5, binary.AppendUvarint([]byte{1, 0}, memoryMiB*pagesPerMiB)),
		section(7, []byte{3}, sized([]byte("memory")), []byte{2, 0},
			sized([]byte("proxy_abi_version_0_2_1")), []byte{0, 0},
			sized([]byte("proxy_on_memory_allocate")), []byte{0, 1}),
		section(10, []byte{2}, sized(nops), sized([]byte{0, 0x41, 8, 0x0b})),
		section(0, sized([]byte(version))))
}

// servePlugins serves modules by their path. The function that it returns configures
// a plugin with the module at a path.
func servePlugins(t *testing.T, policy wasmv3.FailurePolicy, modules map[string][]byte) func(string) proto.Message {
	registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if modules[r.URL.Path] == nil {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = w.Write(modules[r.URL.Path])
	}))
	t.Cleanup(registry.Close)
	return func(path string) proto.Message {
		f := wasmFilter("", &corev3.AsyncDataSource{Specifier: &corev3.AsyncDataSource_Remote{
			Remote: &corev3.RemoteDataSource{HttpUri: &corev3.HttpUri{Uri: registry.URL + path}},
		}})
		f.Config.FailurePolicy = policy
		return f
	}
}

// An update that downloads, but does not fit into memory, leaves the previous version
// running. The report suggests a restart only if a new pod could load the update.
func TestPluginUpdateThatDoesNotFitKeepsServing(t *testing.T) {
	const (
		usableMemory = 128 << 20 * 9 / 10 // in a container of 128 MiB
		restart      = "restart the waypoint"
		newPod       = "a new pod would"
	)
	large := paddedPlugin(3584, 1, "1")
	for name, tc := range map[string]struct {
		first, update []byte
		policy        wasmv3.FailurePolicy
		want, wantNot string
	}{
		"two modules": {large, paddedPlugin(3584, 1, "2"), wasmv3.FailurePolicy_FAIL_CLOSED, restart, newPod},
		"two instances": {
			paddedPlugin(1, 30, "1"), paddedPlugin(1, 30, "2"), wasmv3.FailurePolicy_FAIL_CLOSED, restart, newPod,
		},
		"two instances with FAIL_OPEN": {
			paddedPlugin(1, 30, "1"), paddedPlugin(1, 30, "2"), wasmv3.FailurePolicy_FAIL_OPEN, restart, newPod,
		},
		"too large to compile": {
			paddedPlugin(1, 1, "1"), paddedPlugin(5<<10, 1, "2"), wasmv3.FailurePolicy_FAIL_CLOSED, newPod, restart,
		},
		"too large to start": {
			paddedPlugin(1, 1, "1"), paddedPlugin(1, 60, "2"), wasmv3.FailurePolicy_FAIL_CLOSED, newPod, restart,
		},
		"too large to download": {
			paddedPlugin(1, 1, "1"), paddedPlugin(15<<10, 1, "2"), wasmv3.FailurePolicy_FAIL_CLOSED, newPod, restart,
		},
	} {
		t.Run(name, func(t *testing.T) {
			// The proxy applies its memory limit to the whole process, so the proxy
			// of the next case would start with that limit.
			if testutil.Isolate(t) {
				return
			}
			plugin := servePlugins(t, tc.policy, map[string][]byte{"/first": tc.first, "/update": tc.update})
			m := startEditedMesh(t, func(m editedMesh) { m.setDiscovered(plugin("/first")) })
			m.await("/hello", "200")
			m.server.SetMemoryLimit(usableMemory)
			m.setDiscovered(plugin("/update"))
			m.awaitStale("memory limit", tc.want)
			for _, p := range m.server.Problems().ListActiveProblems() {
				if p.Kind == problems.ConfigFailsClosed || strings.Contains(p.Reason, tc.wantNot) {
					t.Errorf("got %+v, want nothing that fails closed or says %q", p, tc.wantNot)
				}
				for _, mistake := range p.Mistakes {
					if strings.Contains(mistake.Effect, "a restart frees") != (tc.want == restart) {
						t.Errorf("the effect is %q, but the reason says %q", mistake.Effect, tc.want)
					}
				}
			}
			// The heap of the test's process would make the proxy shed requests.
			m.server.SetMemoryLimit(0)
			m.await("/hello", "200")
		})
	}
}

// A failed download retires the previous version, so a later update that cannot be
// loaded fails closed too. The retired version keeps its memory until a restart.
func TestPluginUpdateAfterFailedDownload(t *testing.T) {
	if testutil.Isolate(t) { // The proxy applies its memory limit to the whole process.
		return
	}
	plugin := servePlugins(t, wasmv3.FailurePolicy_FAIL_CLOSED, map[string][]byte{
		"/first":   paddedPlugin(1, 30, "1"),
		"/second":  paddedPlugin(1, 30, "2"),
		"/invalid": []byte("\x00asm\x01\x00\x00\x00"),
	})
	m := startEditedMesh(t, func(m editedMesh) { m.setDiscovered(plugin("/first")) })
	m.await("/hello", "200")
	for _, step := range []struct{ path, detail, effect, action string }{
		{"/missing", "failed to fetch", "a restart will not change that", "check that its module"},
		{"/invalid", "no code section", "a restart will not change that", "Correct or revert"},
		{"/second", "not enough memory", "a restart helps", "restarting it is enough"},
	} {
		m.server.SetMemoryLimit(128 << 20 * 9 / 10)
		m.setDiscovered(plugin(step.path))
		testutil.Eventually(t, "the report about "+step.path, func() error {
			all := m.server.Problems().ListActiveProblems()
			for _, p := range all {
				if p.Kind != problems.ConfigFailsClosed || len(p.Mistakes) != 1 {
					continue
				}
				got := p.Mistakes[0]
				if strings.Contains(got.Detail, step.detail) && strings.Contains(got.Effect, step.effect) &&
					strings.Contains(got.Action, step.action) {
					return nil
				}
			}
			return fmt.Errorf("got %+v, want %+v", all, step)
		})
		// The heap of the test's process would make the proxy shed requests.
		m.server.SetMemoryLimit(0)
		m.await("/hello", "500")
	}
	m.setDiscovered(plugin("/first"))
	m.await("/hello", "200")
}
