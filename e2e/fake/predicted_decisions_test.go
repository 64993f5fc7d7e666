package fake

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// predictedPolicies has the ALLOW and DENY rules of one Service in each element.
var predictedPolicies = []struct{ allow, deny string }{
	{deny: `{to: [{operation: {paths: ["/admin*"]}}]}`},
	{deny: `{to: [{operation: {paths: [/admin, "/users/{*}/tokens"]}}]}`},
	{allow: `{to: [{operation: {paths: ["/users/{*}", "*.css", "/public/*"]}}]}`},
	{allow: `{to: [{operation: {paths: ["/users/{**}"], notPaths: ["*/tokens"]}}]}`},
	{deny: `{from: [{source: {notRequestPrincipals: ["*"]}}], to: [{operation: {notPaths: ["*.css", "/public/{*}"]}}]}`},
	{allow: `{when: [{key: "request.auth.claims[groups]", values: [dev]}]}, {to: [{operation: {paths: ["/public/*"]}}]}`},
	{deny: `{to: [{operation: {hosts: [admin.example]}}]}`},
	{allow: `{from: [{source: {remoteIpBlocks: [203.0.113.0/24, 10.244.1.2]}}]}`},
	{allow: `{from: [{source: {remoteIpBlocks: [10.0.0.0/8]}}]}`},
	{allow: `{to: [{operation: {paths: ["/users/{*}", "/public/{*}"]}}]}`},
	{allow: `{from: [{source: {notRemoteIpBlocks: [203.0.113.0/24, 10.244.1.2]}}]}`},
	{allow: `{from: [{source: {namespaces: [default]}}]}`, deny: `{from: [{source: {remoteIpBlocks: [198.51.100.0/24, 10.244.1.2]}}]}`},
	{deny: `{from: [{source: {remoteIpBlocks: [10.0.0.0/8, 198.51.100.0/24]}}]}`},
}

// publicService is the Service whose policy denies private addresses.
const publicService = "service-12"

// A predictedRequest is a generated request, and what the proxy did with it.
type predictedRequest struct {
	service, host, path, forwardedFor string
	from                              string // names client in a fixture
	client                            *Pod
	token                             string

	id        string
	isAllowed bool
}

func (r *predictedRequest) String() string {
	return fmt.Sprintf("GET %s%s to %s from %s.%s (token: %t, x-forwarded-for: %q), which the proxy allows: %t",
		r.host, r.path, r.service, r.client.Name, r.client.Namespace, r.token != "", r.forwardedFor, r.isAllowed)
}

func pick[T any](random *rand.Rand, list ...T) T { return list[random.IntN(len(list))] }

// generatePath returns a path, which is often spelled in an odd way.
func generatePath(random *rand.Rand) string {
	path := pick(random, "/", "/admin", "/admin/users", "/users/7", "/users/7/tokens", "/public/logo.png", "/site.css")
	last := strings.LastIndexByte(path, '/')
	return pick(random,
		path, path, path+"?q=1", path+"/", "/"+path, strings.ToUpper(path), path+".",
		path+";v=1", path+";.css", "/;"+path, "/public/.."+path, "/public/..;"+path, "/public/..%2F"+path[1:],
		"/public/%2e%2e"+path, "/x"+path[:last]+"%2F"+path[last+1:], strings.Replace(path, "/tokens", "%2Ftokens", 1),
		strings.Replace(path, "a", "%61", 1), strings.Replace(path, "a", "%2561", 1),
		"/users/team%2Fshop", "/users/team%2fshop;v=1", "/public/img%2Flogo.png")
}

// A predictionTest holds a mesh whose waypoint runs gowaypoint, and its manifests.
type predictionTest struct {
	*testing.T
	binary, dir string
	settings    map[string]string
	cluster     *simulatedCluster
	requests    []*predictedRequest
	logLines    map[string][]byte // by request ID
}

// TestCommandsPredictProxy sends generated requests through the proxy. For each one,
// "check", "test", "replay" and the middleware must reach the proxy's decision, or say
// that they cannot decide.
func TestCommandsPredictProxy(t *testing.T) {
	t.Parallel()
	binary := testutil.Must(proxyproc.WaypointBinary(t.Context(), t.TempDir()))
	for name, settings := range map[string]map[string]string{
		"default": {},
		"both settings": {
			proxysetting.TrustedGateways:    "cluster.local/ns/default/sa/" + predictedGateway,
			proxysetting.KeepEscapedSlashes: "default/service-1,default/service-2,default/service-3,default/service-4",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := &predictionTest{T: t, binary: binary, dir: t.TempDir(), settings: settings}
			p.run()
		})
	}
}

// predictedGateway is the client that the list of gateways names.
const predictedGateway = "sleep"

func (p *predictionTest) run() {
	t := p.T
	base := readCorrectMeshes(t)["jwt"].parent
	repository, m := p.start(base.manifests("manifests"), predictedManifests(base.value("jwks")), base.manifests("generated"))
	random := rand.New(rand.NewPCG(1, 2))
	add := func(service string) {
		r := generateRequest(random, m, base.value("token"))
		r.service = service
		p.requests = append(p.requests, r)
	}
	others := len(predictedPolicies) - 1
	for i := range 30 * others {
		add(fmt.Sprint("service-", i%others))
	}
	for range 30 {
		add(publicService)
	}
	p.send(m)
	p.checkSettingsMatter()
	p.checkForwardedAddresses(m)

	// The pods identify the clients in the log, and show that none is a gateway.
	testutil.WriteFile(t, filepath.Join(p.dir, "cluster.yaml"), formatManifests(p.cluster.list()))
	// These files have no pods, and an image whose name does not show the proxy.
	partial := strings.ReplaceAll(formatManifests(parseManifests(t, repository...)), "gowaypoint/waypoint", "mirror/proxy")
	testutil.WriteFile(t, filepath.Join(p.dir, "partial.yaml"), partial)
	for _, c := range []struct {
		name           string
		predict        func(file string) map[*predictedRequest]bool
		file           string
		decidedPercent int // at least
	}{
		{"check", p.check, "cluster.yaml", 100},
		{"test", p.test, "cluster.yaml", 100},
		{"test", p.test, "partial.yaml", 70},
		{"replay", p.replay, "cluster.yaml", 70}, // a log has no tokens
		{"replay", p.replay, "partial.yaml", 20}, // nor does the default format have identities
		{"the middleware", p.middleware, "cluster.yaml", 70},
	} {
		predictions := c.predict(c.file)
		for r, isAllowed := range predictions {
			if isAllowed != r.isAllowed {
				t.Errorf("%s with %s gives the opposite for %s", c.name, c.file, r)
			}
		}
		t.Logf("%s with %s decided %d of %d requests", c.name, c.file, len(predictions), len(p.requests))
		if 100*len(predictions) < c.decidedPercent*len(p.requests) {
			t.Errorf("%s with %s decided too few requests, want at least %d%%", c.name, c.file, c.decidedPercent)
		}
	}
}

// start deploys a mesh with p.settings. It returns the manifests that its owner would commit,
// which are base and services.
func (p *predictionTest) start(base []string, services string, generated []string) (repository []string, m *Mesh) {
	repository = slices.Concat(base, []string{services})
	proxyConfig := string(testutil.Must(json.Marshal(map[string]any{"proxyMetadata": p.settings})))
	for i, text := range repository {
		repository[i] = strings.Replace(text, "{sidecar.istio.io/proxyImage:", "{proxy.istio.io/config: '"+proxyConfig+"', sidecar.istio.io/proxyImage:", 1)
	}
	p.cluster = deploy(p.T, slices.Concat(repository, generated)...)
	return repository, Start(p.T, Options{Base: p.cluster.meshManifests(), MeshConfig: "defaultConfig: " + proxyConfig})
}

// checkSettingsMatter fails the test unless each setting, and nothing else, lets one of the
// generated requests pass.
func (p *predictionTest) checkSettingsMatter() {
	for setting, needsSetting := range map[string]func(*predictedRequest) bool{
		proxysetting.TrustedGateways: func(r *predictedRequest) bool {
			return r.service == "service-7" && r.forwardedFor != "" && r.client.Name != "curl"
		},
		proxysetting.KeepEscapedSlashes: func(r *predictedRequest) bool {
			return r.service == "service-2" && strings.HasPrefix(r.path, "/users/team")
		},
	} {
		passes := slices.ContainsFunc(p.requests, func(r *predictedRequest) bool {
			return r.isAllowed && needsSetting(r)
		})
		if isSet := p.settings[setting] != ""; passes != isSet {
			p.Errorf("a request that needs %s passes: %t, want %t", setting, passes, isSet)
		}
	}
}

// checkForwardedAddresses verifies that a gateway is judged by the address that it forwards,
// and that any other caller gains nothing by sending one.
func (p *predictionTest) checkForwardedAddresses(m *Mesh) {
	hasList := p.settings[proxysetting.TrustedGateways] != ""
	honest := &predictionTest{T: p.T}
	visitors := 0
	for _, r := range p.requests {
		isGateway := hasList && r.from == predictedGateway
		isVisitor := isGateway && strings.HasPrefix(r.forwardedFor, "203.0.113.7")
		if r.service == publicService && r.isAllowed != isVisitor {
			p.Errorf("%s, want %t", r, isVisitor)
		}
		if r.service == publicService && isVisitor {
			visitors++
		}
		if !isGateway && r.isAllowed && r.forwardedFor != "" {
			withoutHeader := *r
			withoutHeader.forwardedFor = ""
			honest.requests = append(honest.requests, &withoutHeader)
		}
	}
	if len(honest.requests) == 0 || (hasList && visitors == 0) {
		p.Fatalf("got %d forged requests and %d of a gateway's visitors, want some", len(honest.requests), visitors)
	}

	honest.send(m)
	for _, r := range honest.requests {
		if !r.isAllowed {
			p.Errorf("%s, although it allows that request with a forged header", r)
		}
	}
}

// predictedManifests returns a Service with its policies for each of predictedPolicies.
func predictedManifests(jwks string) string {
	var documents []string
	for i, rules := range predictedPolicies {
		add := func(kind, name, spec string) {
			documents = append(documents, fmt.Sprintf(`{apiVersion: security.istio.io/v1, kind: %s, metadata: {name: %s-%d},
  spec: {targetRefs: [{kind: Service, group: "", name: service-%[3]d}], %[4]s}}`, kind, name, i, spec))
		}
		documents = append(documents, fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: service-%d},
  spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}]}}`, i))
		add("RequestAuthentication", "login", "jwtRules: [{issuer: issuer-1@example, jwks: '"+jwks+"'}]")
		if rules.allow != "" {
			add("AuthorizationPolicy", "allow", "rules: ["+rules.allow+"]")
		}
		if rules.deny != "" {
			add("AuthorizationPolicy", "deny", "action: DENY, rules: ["+rules.deny+"]")
		}
	}
	return strings.Join(documents, "\n---\n")
}

// generateRequest returns a request without its Service.
func generateRequest(random *rand.Rand, m *Mesh, token string) *predictedRequest {
	from := pick(random, "sleep", "curl", "sleep.other")
	return &predictedRequest{
		from:         from,
		host:         pick(random, "shop.example", "admin.example", "ADMIN.example", "admin.example:80", "admin.example."),
		path:         generatePath(random),
		forwardedFor: pick(random, "", "", "203.0.113.7", "203.0.113.7", "198.51.100.1", "203.0.113.7,192.0.2.9"),
		client:       m.ClientPod(from),
		token:        pick(random, "", token),
	}
}

// send sends p.requests, records their outcomes, and sets p.logLines.
func (p *predictionTest) send(m *Mesh) {
	runner := &fixtureRunner{t: p.T, mesh: m, httpClients: httpClients{}}
	for _, r := range p.requests {
		outcome, err := runner.sendRequest(&fixtureRequest{
			method:  http.MethodGet,
			target:  r.service + ":80",
			path:    r.path,
			options: map[string]string{"from": r.from, "host": r.host},
			headers: r.headers(),
		})
		testutil.NoError(p, err)
		r.id = outcome.requestID
		r.isAllowed = outcome.values["status"] == "200"
		isTokenRejected := outcome.values["header www-authenticate"] != ""
		if !r.isAllowed && outcome.values["body"] != "RBAC: access denied" && !isTokenRejected {
			p.Fatalf("%s: got %q, want a decision", r, outcome.values)
		}
	}
	p.logLines = map[string][]byte{}
	log := m.accessLog
	testutil.Eventually(p, "the access log", func() error {
		entries, err := log.readNewLines()
		for _, entry := range entries {
			p.logLines[fmt.Sprint(entry["request_id"])] = testutil.Must(json.Marshal(entry))
		}
		isUnlogged := func(r *predictedRequest) bool { return p.logLines[r.id] == nil }
		if i := slices.IndexFunc(p.requests, isUnlogged); i >= 0 {
			return fmt.Errorf("it lacks %s: %w", p.requests[i], err)
		}
		return nil
	})
}

func (r *predictedRequest) headers() (all [][2]string) {
	if r.forwardedFor != "" {
		all = append(all, [2]string{"x-forwarded-for", r.forwardedFor})
	}
	if r.token != "" {
		all = append(all, [2]string{"authorization", "Bearer " + r.token})
	}
	return all
}

// authz runs "waypoint authz", and returns its output and exit code.
func (p *predictionTest) authz(stdin []byte, args ...string) ([]byte, int) {
	cmd := exec.CommandContext(p.Context(), p.binary, append([]string{"authz"}, args...)...)
	cmd.Dir = p.dir
	cmd.Stdin = bytes.NewReader(stdin)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if len(out) == 0 {
		p.Fatalf("waypoint authz %q: %v\n%s", args, err, &stderr)
	}
	return out, cmd.ProcessState.ExitCode()
}

func (p *predictionTest) check(file string) map[*predictedRequest]bool {
	predictions := map[*predictedRequest]bool{}
	for _, r := range p.requests {
		args := []string{
			"check", "-f", file, "--for", r.service, "--host", r.host, "--path", r.path,
			"--source", r.client.Namespace + "/" + r.client.ServiceAccount, "--source-ip", r.client.IP,
		}
		if r.forwardedFor != "" {
			args = append(args, "--header", "x-forwarded-for: "+r.forwardedFor)
		}
		if r.token != "" {
			args = append(args, "--jwt", r.token)
		}
		if _, exitCode := p.authz(nil, args...); exitCode != 2 {
			predictions[r] = exitCode == 0
		}
	}
	return predictions
}

func (p *predictionTest) test(file string) map[*predictedRequest]bool {
	var cases []map[string]any
	for _, r := range p.requests {
		c := map[string]any{
			"name":     r.id,
			"for":      "Service/default/" + r.service,
			"source":   r.client.Namespace + "/" + r.client.ServiceAccount,
			"sourceIp": r.client.IP,
			"host":     r.host,
			"path":     r.path,
			"expect":   "allow",
		}
		if r.forwardedFor != "" {
			c["headers"] = map[string]string{"x-forwarded-for": r.forwardedFor}
		}
		if r.token != "" {
			c["jwt"] = claimsOf(p.T, r.token)
		}
		cases = append(cases, c)
	}
	testutil.WriteFile(p, filepath.Join(p.dir, "cases.yaml"), string(testutil.Must(yaml.Marshal(map[string]any{"cases": cases}))))
	out, _ := p.authz(nil, "test", "-f", file, "cases.yaml", "-o", "json")
	var report struct {
		Cases []struct {
			Passed bool
			Error  string
		}
	}
	testutil.NoError(p, json.Unmarshal(out, &report))
	predictions := map[*predictedRequest]bool{}
	for i, c := range report.Cases {
		if c.Error == "" {
			predictions[p.requests[i]] = c.Passed
		}
	}
	return predictions
}

// replay replays the allowed and the denied requests of each Service separately,
// because the report only counts them.
func (p *predictionTest) replay(file string) map[*predictedRequest]bool {
	predictions := map[*predictedRequest]bool{}
	type group struct {
		service   string
		isAllowed bool
	}
	groups := map[group][]*predictedRequest{}
	for _, r := range p.requests {
		groups[group{r.service, r.isAllowed}] = append(groups[group{r.service, r.isAllowed}], r)
	}
	for g, requests := range groups {
		var log []byte
		for _, r := range requests {
			log = fmt.Appendf(log, "%s\n", p.logLines[r.id])
		}
		out, _ := p.authz(log, "replay", "-f", file, "-", "-o", "json")
		var report struct{ Allowed, Denied int }
		testutil.NoError(p, json.Unmarshal(out, &report))
		agreeing, opposite := report.Denied, report.Allowed
		if g.isAllowed {
			agreeing, opposite = opposite, agreeing
		}
		if opposite > 0 {
			p.Errorf("replay with %s gives the opposite for %d requests of %+v:\n%s", file, opposite, g, out)
		}
		for _, r := range requests[:agreeing] {
			predictions[r] = g.isAllowed
		}
	}
	return predictions
}

// undecidedPattern matches the reason of the middleware if it denies a request because
// it lacks a fact: how a Go router reads the path, or which proxies it may trust.
var undecidedPattern = regexp.MustCompile(`the application may also interpret|unknown`)

func (p *predictionTest) middleware(file string) map[*predictedRequest]bool {
	predictions := map[*predictedRequest]bool{}
	var current *predictedRequest
	options := httpauthz.Options{
		Port: 80,
		OnDecision: func(_ *http.Request, d httpauthz.Decision) {
			if d.Allowed || !undecidedPattern.MatchString(d.Reason) {
				predictions[current] = d.Allowed
			}
		},
		Log: slog.New(slog.DiscardHandler),
		Identity: func(*http.Request) (string, error) {
			return "spiffe://cluster.local/ns/" + current.client.Namespace + "/sa/" + current.client.ServiceAccount, nil
		},
		Claims: func(*http.Request) (claims map[string]any, _ error) {
			if current.token != "" {
				claims = claimsOf(p.T, current.token)
			}
			return claims, nil
		},
	}
	for _, r := range p.requests {
		isListed := p.settings[proxysetting.TrustedGateways] != "" && r.client.Namespace == "default" && r.client.Name == predictedGateway
		if isListed {
			options.TrustedProxies = []netip.Prefix{netip.MustParsePrefix(r.client.IP + "/32")}
		}
	}
	listed := strings.Split(p.settings[proxysetting.KeepEscapedSlashes], ",")
	handlers := map[string]http.Handler{}
	for _, current = range p.requests {
		if handlers[current.service] == nil {
			chain, err := policyfile.Options{For: "Service/default/" + current.service, Log: options.Log}.Load(filepath.Join(p.dir, file))
			testutil.NoError(p, err)
			application := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
			own := options
			own.KeepEscapedSlashes = slices.Contains(listed, "default/"+current.service)
			handlers[current.service] = own.Middleware(application, chain)
		}
		r := httptest.NewRequestWithContext(p.Context(), http.MethodGet, current.path, http.NoBody)
		r.Host = current.host
		r.RemoteAddr = current.client.IP + ":40000"
		for _, h := range current.headers() {
			r.Header.Set(h[0], h[1])
		}
		handlers[current.service].ServeHTTP(httptest.NewRecorder(), r)
	}
	return predictions
}
