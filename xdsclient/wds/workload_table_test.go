package wds

import (
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

func mustAddr(s string) netip.Addr { return netip.MustParseAddr(s) }

func newWorkload(uid string, addresses ...string) *Workload {
	w := &Workload{UID: uid}
	for _, a := range addresses {
		w.Addresses = append(w.Addresses, mustAddr(a))
	}
	return w
}

func setWorkloadNetwork(network string, w *Workload) *Workload {
	w.Network = network
	return w
}
func withHostNetwork(w *Workload) *Workload {
	w.HostNetwork = true
	return w
}

func TestLookupByAddressChoosesWorkload(t *testing.T) {
	for _, c := range []struct {
		name   string
		all    []*Workload
		lookup string
		want   string
	}{
		{"unknown", nil, "10.0.0.1", ""},
		{"one", []*Workload{newWorkload("a", "10.0.0.1")}, "10.0.0.1", "a"},
		{"IPv4 in IPv6 form", []*Workload{newWorkload("a", "10.0.0.1")}, "::ffff:10.0.0.1", "a"},
		{"the second address", []*Workload{newWorkload("a", "10.0.0.1", "fd00::1")}, "fd00::1", "a"},
		{
			"an address given anew", []*Workload{newWorkload("old", "10.0.0.1"), newWorkload("new", "10.0.0.1")},
			"10.0.0.1", "new",
		},
		{"alone on its node's address", []*Workload{withHostNetwork(newWorkload("a", "10.0.0.1"))}, "10.0.0.1", "a"},
		{
			"two on their node's address", []*Workload{
				withHostNetwork(newWorkload("a", "10.0.0.1")), withHostNetwork(newWorkload("b", "10.0.0.1")),
			}, "10.0.0.1", "",
		},
		{
			"an own address goes first", []*Workload{
				newWorkload("a", "10.0.0.1"), withHostNetwork(newWorkload("b", "10.0.0.1")),
				withHostNetwork(newWorkload("c", "10.0.0.1")),
			}, "10.0.0.1", "a",
		},
		{
			"a pod goes before what somebody has written", []*Workload{
				newWorkload("c//Pod/default/a", "10.0.0.1"),
				newWorkload("c/networking.istio.io/WorkloadEntry/default/b", "10.0.0.1"),
			}, "10.0.0.1", "c//Pod/default/a",
		},
		{
			"also one on its node's address", []*Workload{
				withHostNetwork(newWorkload("c//Pod/default/a", "10.0.0.1")),
				newWorkload("c/networking.istio.io/WorkloadEntry/default/b", "10.0.0.1"),
			}, "10.0.0.1", "c//Pod/default/a",
		},
		{
			"our network goes first", []*Workload{
				setWorkloadNetwork("ours", newWorkload("a", "10.0.0.1")), setWorkloadNetwork("theirs", newWorkload("b", "10.0.0.1")),
			}, "10.0.0.1", "a",
		},
		{"another network alone", []*Workload{setWorkloadNetwork("theirs", newWorkload("b", "10.0.0.1"))}, "10.0.0.1", "b"},
	} {
		table := NewTable("ours")
		table.Update(c.all, nil)
		got := ""
		if w := table.ByAddr(mustAddr(c.lookup)); w != nil {
			got = w.UID
		}
		if got != c.want {
			t.Errorf("%s: ByAddr() = %q, want %q", c.name, got, c.want)
		}
	}
}

func TestUpdateAddsMovesAndRemovesWorkloads(t *testing.T) {
	table := NewTable("")
	table.Update([]*Workload{
		newWorkload("a", "10.0.0.1"), newWorkload("b", "10.0.0.2"), withHostNetwork(newWorkload("c", "10.0.0.9")),
		withHostNetwork(newWorkload("d", "10.0.0.9")),
	}, nil)
	if table.Len() != 4 || table.ByAddr(mustAddr("10.0.0.9")) != nil {
		t.Fatalf("the table has %v workloads after the first update, want 4 and none at 10.0.0.9", table.Len())
	}
	// Workload a moves to another address, and b and d are removed.
	table.Update([]*Workload{newWorkload("a", "10.0.0.3")}, []string{"b", "d", "unknown"})
	for lookup, want := range map[string]*Workload{
		"10.0.0.1": nil, "10.0.0.2": nil, "10.0.0.3": table.ByUID("a"), "10.0.0.9": table.ByUID("c"),
	} {
		if got := table.ByAddr(mustAddr(lookup)); got != want {
			t.Errorf("ByAddr(%s) = %v, want %v", lookup, got, want)
		}
	}
	if got := table.ByUID("b"); got != nil {
		t.Errorf(`after the removal: table.ByUID("b") = %v, want nil`, got)
	}
	if table.ByUID("a") == nil {
		t.Error(`after the removal: table.ByUID("a") = nil, want a value`)
	}
	if got := table.Len(); got != 2 {
		t.Errorf("after the removal: table.Len() = %v, want 2", got)
	}
}

func TestApplyRejectsOnlyInvalidWorkloads(t *testing.T) {
	table := NewTable("")
	resource := func(name string, value []byte) *xdsclient.Resource {
		return &xdsclient.Resource{TypeURL: xdsclient.TypeWorkload, Name: name, Value: value}
	}
	rejected := table.Apply(&xdsclient.Update{
		TypeURL: xdsclient.TypeWorkload,
		Changed: []*xdsclient.Resource{
			resource("a", encodeWorkload(t, map[string]any{"uid": "a", "addresses": [][]byte{{10, 0, 0, 1}}})),
			resource("b", encodeWorkload(t, map[string]any{"uid": "other"})),
			resource("c", []byte{0x0a, 99}),
		},
	})
	var text []string
	for _, r := range rejected {
		text = append(text, r.String())
	}
	want := "b: uid: is \"other\", which differs from the resource name\nc: field 1: truncated or malformed: " +
		"unexpected EOF"
	if got := strings.Join(text, "\n"); got != want {
		t.Errorf("rejected:\n%s\nwant:\n%s", got, want)
	}
	if w := table.ByAddr(mustAddr("10.0.0.1")); w == nil || w.UID != "a" {
		t.Errorf("ByAddr() of the valid workload = %v, want a", w)
	}
	table.Apply(&xdsclient.Update{TypeURL: xdsclient.TypeWorkload, Removed: []string{"a"}})
	if table.Len() != 0 {
		t.Errorf("Len() after the removal = %v, want 0", table.Len())
	}
}

// TestTableReadsDuringUpdates verifies that readers always find an unchanged
// workload while other workloads are added and removed. It is meant to run
// under the race detector.
func TestTableReadsDuringUpdates(t *testing.T) {
	table := NewTable("")
	table.Update([]*Workload{newWorkload("stays", "10.255.0.1")}, nil)
	done := make(chan struct{})
	var readers sync.WaitGroup
	for range 2 {
		readers.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				if w := table.ByAddr(mustAddr("10.255.0.1")); w == nil || w.UID != "stays" {
					t.Errorf(`ByAddr() during updates = %v, want the workload "stays"`, w)
					return
				}
			}
		})
	}
	for i := range 2000 {
		uid := fmt.Sprint(i % 300)
		table.Update([]*Workload{newWorkload(uid, fmt.Sprintf("10.0.%d.1", i%300/2))},
			[]string{fmt.Sprint((i + 7) % 300)})
	}
	close(done)
	readers.Wait()
}

func BenchmarkByAddr(b *testing.B) {
	table, a := NewTable(""), mustAddr("10.0.77.1")
	var all []*Workload
	for i := range 10_000 {
		all = append(all, newWorkload(fmt.Sprint(i), fmt.Sprintf("10.%d.%d.1", i/256, i%256)))
	}
	table.Update(all, nil)
	b.ReportAllocs()
	for b.Loop() {
		if table.ByAddr(a) == nil {
			b.Fatal("ByAddr() = nil, want a workload")
		}
	}
}

// BenchmarkUpdate measures changing one workload in a table of 100,000.
func BenchmarkUpdate(b *testing.B) {
	table := NewTable("")
	var all []*Workload
	for i := range 100_000 {
		all = append(all, newWorkload(fmt.Sprint(i), fmt.Sprintf("10.%d.%d.%d", i>>16, i>>8&255, i&255)))
	}
	table.Update(all, nil)
	b.ReportAllocs()
	for b.Loop() {
		table.Update([]*Workload{newWorkload("7", "10.0.0.7")}, nil)
	}
}

func TestByCallerTellsHostNetworkWorkloadsApart(t *testing.T) {
	node := mustAddr("10.0.0.1")
	onNode := func(account, network string) *Workload {
		return &Workload{
			UID:            account,
			TrustDomain:    "cluster.local",
			Namespace:      "edge",
			ServiceAccount: account,
			Addresses:      []netip.Addr{node},
			Network:        network,
			HostNetwork:    true,
		}
	}
	gateway, agent, remote := onNode("gateway", "east"), onNode("kube-proxy", "east"), onNode("remote", "west")
	table := NewTable("east")
	table.Update([]*Workload{agent, gateway, remote}, nil)
	for identity, want := range map[string]*Workload{
		gateway.Identity():                        gateway,
		agent.Identity():                          agent,
		remote.Identity():                         nil,
		"spiffe://cluster.local/ns/edge/sa/other": nil,
		"spiffe://example.org/ns/edge/sa/gateway": nil,
		"": nil,
	} {
		if got := table.ByCaller(node, identity); got != want {
			t.Errorf("ByCaller(%q) = %+v, want %+v", identity, got, want)
		}
	}
	if got := table.ByCaller(mustAddr("10.0.0.2"), gateway.Identity()); got != nil {
		t.Errorf("ByCaller() at another address = %+v, want nil", got)
	}
}
