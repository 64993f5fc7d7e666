//go:build envoy && sweep

package fake

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"istio.io/istio/pilot/pkg/model"
	"istio.io/istio/pilot/pkg/networking/core"
	"istio.io/istio/pkg/config/mesh"
	"istio.io/istio/pkg/config/mesh/meshwatcher"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/preflight"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

var (
	sweepShards = flag.Int("shards", 4, "the number of processes of TestSweep, which mostly waits")
	sweepShard  = flag.Int("shard", 0, "the index of such a process; TestSweep sets it")
)

const sweepDifferences = "testdata/sweep/differences.txt"

// TestSweep changes one API field of a fixture at a time. If Istio accepts the
// result, it goes to a running gowaypoint and a running Envoy. Their statuses may
// differ only as sweepDifferences lists, and istiod must learn of each value that
// Envoy rejects. The variable SWEEP selects variants with a regular expression, such
// as "^zero Telemetry".
func TestSweep(t *testing.T) {
	if isTestingRealEnvoy() {
		runSweepShard(t)
		return
	}
	testutil.Must(envoy.Binary(t.Context())) // download while the network is available
	var shards sync.WaitGroup
	for i := range *sweepShards {
		cmd := commandOnEnvoy(t, "-test.run=^TestSweep$", fmt.Sprint("-shards=", *sweepShards), fmt.Sprint("-shard=", i))
		cmd.Stdout = os.Stdout
		cmd.Stderr = os.Stderr
		shards.Go(func() {
			if err := cmd.Run(); err != nil {
				t.Errorf("shard %d: %v", i, err)
			}
		})
	}
	shards.Wait()
}

func runSweepShard(t *testing.T) {
	listed := map[string]string{}
	for line := range strings.Lines(string(testutil.Must(os.ReadFile(sweepDifferences)))) {
		if id, difference, ok := strings.Cut(strings.TrimSpace(line), " => "); ok {
			listed[id] = difference
		}
	}
	seeds := planSweep(t, regexp.MustCompile(os.Getenv("SWEEP")))
	t.Chdir(t.TempDir()) // some edits name a log file
	load := make([]int, *sweepShards)
	for _, s := range seeds {
		for variants := range slices.Chunk(s.variants, 100) {
			shard := slices.Index(load, slices.Min(load))
			load[shard] += len(variants)
			if shard == *sweepShard {
				t.Run(s.name, func(t *testing.T) { s.start(t, listed).run(variants, listed) })
				fmt.Printf("shard %d has run %d variants, up to %s\n", shard, load[shard], s.name)
			}
		}
	}
	if slices.Max(load) == 0 {
		t.Error("SWEEP selects no variant")
	}
}

// A sweepRun is the mesh of one seed.
type sweepRun struct {
	*Mesh
	probes []*fixtureRequest
}

// An observation is the state of both proxies after an update.
type observation struct {
	ours, envoy []string // the status of each probe
	rejections  []string // by Envoy
}

func sweepMeshConfig(text string) string {
	o := object{"defaultProviders": object{"metrics": []any{"prometheus"}}}
	var own object
	_ = yaml.Unmarshal([]byte(text), &own) // it has been validated
	maps.Copy(o, own)
	return string(testutil.Must(yaml.Marshal(o)))
}

func (s *seed) start(t *testing.T, listed map[string]string) *sweepRun {
	core.NewConfigGenerator(nil).MeshConfigChanged(nil) // istiod caches the access log globally
	o := Options{Manifests: s.manifests, MeshConfig: sweepMeshConfig(s.meshConfig), DNSRecords: s.dnsRecords}
	r := &sweepRun{Mesh: Start(t, o)}
	tcp := "TCP echo:90 send=ping end"
	if strings.Contains(s.meshConfig, "envoyExtAuthzGrpc") {
		// The provider allows the default client by its identity, which Envoy does
		// not send. See policy-custom-grpc.txt.
		tcp += " from=curl"
	}
	for _, line := range []string{"GET echo:80/", "GET echo-v1:80/", "GET echo:81/ h2", tcp} {
		r.probes = append(r.probes, testutil.Must(parseRequest(line+` => recv=""`)))
	}
	r.probes = append(r.probes, s.probes...)
	base := r.observe()
	for i, status := range slices.Backward(base.ours) {
		if status != base.envoy[i] {
			request, _, _ := strings.Cut(r.probes[i].sourceText, " => ")
			id, got := "unedited "+s.name+" "+request, status+"/"+base.envoy[i]
			if got != listed[id] || opensAccess(status, base.envoy[i]) {
				r.errorf("%s => %s\n\t%s has %q", id, got, sweepDifferences, listed[id])
			}
			r.probes = slices.Delete(r.probes, i, i+1)
		}
	}
	return r
}

func (r *sweepRun) run(variants []variant, listed map[string]string) {
	harmless := map[string]bool{r.digest(): true} // half of the edits change no xDS
	for i, v := range variants {
		r.apply(v.kind, v.after)
		digest := r.digest()
		if !harmless[digest] {
			o := r.observe()
			harmless[digest] = slices.Equal(o.ours, o.envoy) && r.nacks() == "" &&
				len(o.rejections)+len(r.Waypoint.ConfigReport().Unapplied) == 0
		}
		// On a busy machine, a late update can make an edit look harmless.
		suspect := !harmless[digest] || listed[v.id] != ""
		got := ""
		if suspect {
			got = r.examine(v)
		}
		if got != listed[v.id] {
			r.errorf("%s => %s\n\t%s has %q", v.id, got, sweepDifferences, listed[v.id])
		}
		if i+1 < len(variants) && (suspect || variants[i+1].before != v.before) {
			r.apply(v.kind, v.before)
			r.syncEnvoyOrReject()
		}
	}
}

// errorf prints at once, because a shard runs for many minutes.
func (r *sweepRun) errorf(format string, args ...any) {
	fmt.Printf("FAIL: "+format+"\n", args...)
	r.T.Fail()
}

// examine applies v as an edit of the seed, and then as a new object, which has no
// previous version. It returns the differences in the form of sweepDifferences.
func (r *sweepRun) examine(v variant) string {
	r.apply(v.kind, v.before)
	r.syncEnvoyOrReject()
	differences := r.judge(v, "edited")
	if v.kind != "MeshConfig" {
		r.Istiod.Delete(v.after)
		r.settle()
		r.syncEnvoyOrReject()
		differences = append(differences, r.judge(v, "created")...)
	}
	slices.Sort(differences)
	return strings.Join(slices.Compact(differences), ", ")
}

// judge applies v, and returns the differences in status.
func (r *sweepRun) judge(v variant, how string) (differences []string) {
	r.apply(v.kind, v.after)
	o := r.observe()
	report := r.Waypoint.ConfigReport()
	onlyOursFails := false
	for i, ours := range o.ours {
		if ours == o.envoy[i] {
			continue
		}
		differences = append(differences, fmt.Sprintf("%s %s/%s", how, ours, o.envoy[i]))
		onlyOursFails = onlyOursFails || isFailure(ours)
		if opensAccess(ours, o.envoy[i]) {
			r.errorf("%s (%s): only Envoy denies %s", v.id, how, r.probes[i].sourceText)
		}
	}
	failing := slices.DeleteFunc(slices.Clone(report.Unapplied), func(u config.UnappliedResource) bool {
		return u.ServesLastGood
	})
	var predicted map[string]bool
	if len(failing)+len(differences) > 0 {
		predicted = r.predictedFailures()
	}
	for _, host := range failingHosts(configSnapshot{report: &config.Report{Unapplied: failing}}) {
		if !predicted[host] {
			differences = append(differences, "unpredicted")
		}
	}
	if onlyOursFails && len(predicted) == 0 {
		differences = append(differences, "unpredicted")
	}
	switch rejected, reported := len(o.rejections) > 0, r.nacks() != ""; {
	case rejected && !reported:
		differences = append(differences, "unreported")
	case reported && !rejected:
		differences = append(differences, "overreported")
	}
	// These are the reasons that a reviewer of the list needs.
	fmt.Printf("%s (%s): %q\n\tunapplied: %.300q\n\tNACK: %.300q\n\tEnvoy: %q\n",
		v.id, how, differences, fmt.Sprint(report.Unapplied), r.nacks(), o.rejections)
	return differences
}

// isFailure reports whether a probe's status shows that the proxy did not serve it.
func isFailure(status string) bool {
	code, _ := strconv.Atoi(status) // zero for gRPC and TCP
	return code >= 500 || code == 408 || status == "closed" || status == "silent"
}

// opensAccess reports whether only Envoy's status shows a denial. A 500, or gRPC's
// code for it, is how gowaypoint fails closed.
func opensAccess(ours, envoy string) bool {
	denials := []string{"401", "403", "200+7", "200+16"}
	if slices.Contains(denials, envoy) {
		return !slices.Contains(append(denials, "500", "200+2", "closed"), ours)
	}
	return envoy == "closed" && (ours == "data" || ours == "silent")
}

// nacks returns gowaypoint's complaints about the latest response of each type.
func (r *sweepRun) nacks() string {
	var b strings.Builder
	for _, url := range sweepTypes {
		b.WriteString(r.Waypoint.XDSClient().Stats(url).LastError)
	}
	return b.String()
}

// predictedFailures returns the hosts for which preflight finds in Envoy's dump
// that requests would fail.
func (r *sweepRun) predictedFailures() map[string]bool {
	text := testutil.Must(r.envoy.process.AdminRequest(r.T.Context(), http.MethodGet, "/config_dump?include_eds"))
	dump, err := preflight.ReadConfigDump(bytes.NewReader(text))
	testutil.NoError(r.T, err)
	hosts := map[string]bool{}
	for _, service := range testutil.Must(preflight.Check(dump, testExtensions)).Services {
		for _, finding := range service.Findings {
			if finding.FailsClosed || finding.Blocking {
				hosts[service.Host] = true
			}
		}
	}
	return hosts
}

func (r *sweepRun) apply(kind, text string) {
	if d := r.Istiod.discoveryServer; kind == "MeshConfig" {
		text = fmt.Sprintf(meshConfigTemplate, AccessLogPath(), sweepMeshConfig(text))
		cfg := testutil.Must(mesh.ApplyMeshConfigDefaults(text))
		d.Env().Watcher.(meshwatcher.TestWatcher).Set(cfg)
		core.NewConfigGenerator(nil).MeshConfigChanged(cfg)
		d.Discovery.ConfigUpdate(&model.PushRequest{Forced: true, Reason: model.NewReasonStats(model.GlobalUpdate)})
	} else {
		r.Istiod.Apply(text)
	}
	r.settle()
}

func (r *sweepRun) settle() {
	r.waitForStableConfig()
	for i := 0; i < 10 && !r.Waypoint.ConfigSettled(); i++ {
		r.waitForStableConfig()
	}
}

var sweepTypes = []string{
	xdsclient.TypeListener, xdsclient.TypeCluster, xdsclient.TypeEndpoint, xdsclient.TypeExtensionConfig,
}

// digest identifies the xDS that the proxy has received.
func (r *sweepRun) digest() string {
	h := sha256.New()
	for _, url := range sweepTypes {
		for _, e := range r.Waypoint.XDSClient().Snapshot(url).Entries {
			if e.Failure != nil {
				h.Write(e.Failure.Resource.Bytes())
			} else if e.Accepted != nil {
				h.Write(e.Accepted.Bytes())
			}
		}
	}
	return string(h.Sum(nil))
}

// syncEnvoyOrReject gives Envoy the current resources, and returns the end of each
// of its NACKs.
func (r *sweepRun) syncEnvoyOrReject() (rejections []string) {
	plane := r.envoy.controlPlane
	all, err := r.envoy.resourcesForPlainEnvoy()
	if errors.Is(err, os.ErrNotExist) { // Envoy keeps a cluster while it waits for a secret
		return []string{err.Error()}
	}
	testutil.NoError(r.T, err)
	testutil.NoError(r.T, plane.ReplaceResources(all))
	testutil.WaitFor(r.T, "Envoy to reply", plane.AllResponsesAcknowledged)
	for len(plane.NACKs) > 0 {
		text := <-plane.NACKs
		rejections = append(rejections, text[max(0, len(text)-200):])
	}
	r.envoy.rejections = nil
	return rejections
}

// observe repeats the probes if they differ, because Envoy replies before a
// listener is active.
func (r *sweepRun) observe() (o observation) {
	for _, pause := range []time.Duration{40, 150, 500} {
		o.rejections = append(o.rejections, r.syncEnvoyOrReject()...)
		time.Sleep(pause * time.Millisecond)
		ours := "127.0.0.1:1" // closed in this network namespace
		if addrs := r.Waypoint.ListenAddrs(); len(addrs) > 0 {
			ours = addrs[0].String()
		}
		o.ours = r.probe(ours)
		o.envoy = r.probe(waypointIP + ":15008")
		if slices.Equal(o.ours, o.envoy) {
			break
		}
	}
	return o
}

// probe sends each probe to the proxy at addr, on new connections.
func (r *sweepRun) probe(addr string) (statuses []string) {
	r.hboneAddr.Store(&addr)
	for _, p := range r.Pods {
		if old := p.hbonePool; old != nil {
			old.Close()
			p.hbonePool = &hbonepeer.Pool{Dial: old.Dial}
		}
	}
	fr := &fixtureRunner{t: r.T, mesh: r.Mesh, httpClients: httpClients{}}
	for _, p := range r.probes {
		p.options["patience"] = "1s"
		p.expectedOutcomes = []expectation{{propertyToCheck: "recv"}}
		status := "closed"
		if o, err := fr.sendRequest(p); err == nil && o.values["closed"]+o.values["no-tunnel"]+o.values["reset"] == "" {
			status = cmp.Or(strings.TrimSuffix(o.values["status"]+"+"+o.values["grpc"], "+"), "silent")
			if o.values["recv"] != "" {
				status = "data"
			}
		}
		statuses = append(statuses, status)
	}
	return statuses
}
