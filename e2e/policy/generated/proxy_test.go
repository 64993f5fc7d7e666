//go:build envoy

package generated

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/anypb"

	realenvoy "github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// isolatedEnvVar is set in the child process that has its own network namespace.
const isolatedEnvVar = "GOWAYPOINT_GENERATED_ISOLATED"

// TestProxy verifies that a real Envoy with the waypoint's configuration gives
// the same status, picks the same pods and forwards the same request.
func TestProxy(t *testing.T) {
	if os.Getenv(isolatedEnvVar) == "" {
		runIsolated(t)
		return
	}
	var current atomic.Pointer[Cluster]
	listenAsPods(t, &current)
	compared := 0
	for i := range meshes(12) {
		seed := uint64(setting("SEED", 1) + i)
		m := Generate(seed, toolOptions(seed))
		requests := Requests(m, seed, 100)
		failIf(t, m, func(m Mesh) (problem string) {
			Run(t, m, func(c *Cluster) {
				current.Store(c)
				n, text := compareWithEnvoy(t, c, requests)
				compared += n
				if text != "" {
					problem = fmt.Sprintf("seed %d: %s", seed, text)
				}
			})
			return problem
		})
	}
	t.Logf("compared %d requests", compared)
	if compared == 0 {
		t.Error("no request reached a waypoint, want a generator that exercises the proxy")
	}
}

// runIsolated runs the test in a new network namespace, because Envoy dials the
// addresses of pods without translation.
func runIsolated(t *testing.T) {
	_, err := realenvoy.Binary(t.Context()) // download while the network is available
	testutil.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), isolatedEnvVar+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if os.Geteuid() != 0 { // become root in a user namespace
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name())) {
		t.Errorf("the isolated test ended with %v, want it to pass", err)
	}
}

// listenAsPods makes the addresses of all pods and endpoints local, and serves
// their ports for the current cluster.
func listenAsPods(t *testing.T, current *atomic.Pointer[Cluster]) {
	for _, args := range []string{
		"link set lo up", "route add local 10.0.0.0/8 dev lo", "route add local 192.0.2.0/24 dev lo",
	} {
		if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
			t.Fatalf("ip %s: %v: %s", args, err, out)
		}
	}
	for _, port := range []int{testmesh.HBONEPort, 80, 5432, 7070, 8000, 8080, 9000, 9090} {
		l := testutil.Must(net.Listen("tcp4", fmt.Sprint(":", port)))
		t.Cleanup(func() { _ = l.Close() })
		go func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				go current.Load().serve(conn, netip.MustParseAddrPort(conn.LocalAddr().String()), "")
			}
		}()
	}
}

// compareWithEnvoy sends the requests through the proxy and through Envoy. It
// returns how many passed through a waypoint, and the first difference.
func compareWithEnvoy(t *testing.T, c *Cluster, requests []Request) (n int, problem string) {
	envoys := map[*pod]*runningWaypoint{}
	swap := func() {
		for p, other := range envoys {
			envoys[p] = p.waypoint
			p.waypoint = other
		}
	}
	for _, r := range requests {
		before := c.sentToWaypoints
		ours := describe(c.Send(r), nil)
		if c.sentToWaypoints == before {
			continue
		}
		n++
		for _, p := range c.pods {
			if p.waypoint != nil && envoys[p] == nil {
				envoys[p] = startEnvoy(t, p.waypoint)
			}
		}
		swap()
		theirs := describe(c.Send(r), nil)
		swap()
		// Each proxy may pick another backend, so let both try them all.
		for i := 0; i < 40 && !maps.Equal(ours, theirs); i++ {
			describe(c.Send(r), ours)
			swap()
			describe(c.Send(r), theirs)
			swap()
		}
		if !maps.Equal(ours, theirs) {
			return n, fmt.Sprintf("%v = %q, want Envoy's %q", r, slices.Sorted(maps.Keys(ours)),
				slices.Sorted(maps.Keys(theirs)))
		}
	}
	return n, ""
}

// describe adds the outcomes to set, which may be nil, and returns it.
func describe(outcomes []Outcome, set map[string]bool) map[string]bool {
	if set == nil {
		set = map[string]bool{}
	}
	for _, o := range outcomes {
		header := o.Header.Clone()
		if header.Get("x-request-id") != "" {
			header.Set("x-request-id", "random")
		}
		set[fmt.Sprint(o, " ", o.Host, " ", header)] = true
	}
	return set
}

// startEnvoy starts an Envoy with the configuration that istiod sent to w.
func startEnvoy(t *testing.T, w *runningWaypoint) *runningWaypoint {
	r := &testmesh.XDSResources{
		Listeners: resources(t, w, xdsclient.TypeListener),
		Clusters:  resources(t, w, xdsclient.TypeCluster),
		Endpoints: resources(t, w, xdsclient.TypeEndpoint),
	}
	port := 16000 + int(w.pod.ip.As4()[3]) // pods listen on 15008
	for _, l := range r.Listeners {
		if l["name"] == "connect_terminate" {
			l["address"] = map[string]any{"socket_address": map[string]any{"address": "127.0.0.1", "port_value": port}}
			delete(l, "additional_addresses")
		}
	}
	for _, extension := range resources(t, w, xdsclient.TypeExtensionConfig) {
		r.ForEachJSONObject(func(o map[string]any) {
			if o["config_discovery"] != nil && o["name"] == extension["name"] {
				o["typed_config"] = extension["typed_config"]
				delete(o, "config_discovery")
			}
		})
	}
	bootstrap, err := testmesh.EnvoyBootstrap(r, w.pod.certificate())
	testutil.NoError(t, err)
	process, err := realenvoy.Start(t.Context(), realenvoy.Config{Bootstrap: bootstrap, LogLevel: "error"})
	testutil.NoError(t, err)
	w.cluster.t.Cleanup(func() { testutil.NoError(t, process.Stop()) })
	return &runningWaypoint{
		cluster: w.cluster,
		pod:     w.pod,
		address: fmt.Sprint("127.0.0.1:", port),
		clients: map[*pod]*hbonepeer.Pool{},
	}
}

// resources returns the xDS resources of w that have the type url, as JSON.
func resources(t *testing.T, w *runningWaypoint, url string) (all []map[string]any) {
	client := w.server.XDSClient()
	for _, entry := range client.Snapshot(url).Entries {
		r, ok := client.Get(url, entry.Name)
		if !ok {
			continue
		}
		text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(&anypb.Any{TypeUrl: url, Value: r.Bytes()})
		testutil.NoError(t, err)
		var o map[string]any
		testutil.NoError(t, json.Unmarshal(text, &o))
		all = append(all, o)
	}
	return all
}
