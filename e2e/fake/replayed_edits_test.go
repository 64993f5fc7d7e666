package fake

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	editedServices     = 40
	requestsPerService = 30
)

// An editedService holds the policies of one Service.
type editedService struct {
	allow, deny []string
	jwtRule     string // its fields, without the keys; "" if there is none
}

func generateRule(random *rand.Rand) string {
	from := pick(random, "", "", "namespaces: [default]", "namespaces: [other]", "notNamespaces: [default]",
		"serviceAccounts: [default/curl]", `requestPrincipals: ["*"]`, `notRequestPrincipals: ["*"]`,
		"remoteIpBlocks: [203.0.113.0/24]", "notRemoteIpBlocks: [198.51.100.0/24]")
	to := pick(random, `paths: ["/admin*"]`, "paths: [/admin]", `paths: ["/users/{*}"]`, `paths: ["/users/{*}/{*}"]`,
		`paths: ["/users/{*}", "/public/*"]`, `paths: ["*.css"]`, `notPaths: ["*/tokens"]`, `paths: ["/v/token=a*"]`,
		`paths: ["/v/token=b*"]`, `paths: ["/v/*"]`, "hosts: [admin.example]", "methods: [GET]")
	if from == "" {
		return "{to: [{operation: {" + to + "}}]}"
	}
	return "{from: [{source: {" + from + "}}], to: [{operation: {" + to + "}}]}"
}

func generateJWTRule(random *rand.Rand) string {
	const issuer = "issuer: issuer-1@example"
	return pick(random, "", issuer, issuer, issuer, "issuer: other@example", issuer+", audiences: [other]",
		issuer+", fromHeaders: [{name: x-token}]")
}

func generateService(random *rand.Rand) editedService {
	s := editedService{jwtRule: generateJWTRule(random)}
	for range pick(random, 0, 2, 3, 4) {
		s.allow = append(s.allow, generateRule(random))
	}
	for range random.IntN(3) {
		s.deny = append(s.deny, generateRule(random))
	}
	return s
}

// edited returns s with a rule or its authentication added, removed or replaced.
func (s editedService) edited(random *rand.Rand) editedService {
	edit := func(rules []string) []string {
		rules = slices.Clone(rules)
		if len(rules) == 0 || random.IntN(3) == 0 {
			return append(rules, generateRule(random))
		}
		i := random.IntN(len(rules))
		if random.IntN(2) == 0 {
			return slices.Delete(rules, i, i+1)
		}
		rules[i] = generateRule(random)
		return rules
	}
	switch random.IntN(3) {
	case 0:
		s.allow = edit(s.allow)
	case 1:
		s.deny = edit(s.deny)
	default:
		s.jwtRule = generateJWTRule(random)
	}
	return s
}

func (s editedService) manifests(name, jwks string) []string {
	documents := []string{fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: %s},
  spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}]}}`, name)}
	add := func(kind, prefix, spec string) {
		documents = append(documents, fmt.Sprintf(`{apiVersion: security.istio.io/v1, kind: %s, metadata: {name: %s-%s},
  spec: {targetRefs: [{kind: Service, group: "", name: %[3]s}], %[4]s}}`, kind, prefix, name, spec))
	}
	if s.jwtRule != "" {
		add("RequestAuthentication", "login", "jwtRules: [{"+s.jwtRule+", jwks: '"+jwks+"'}]")
	}
	if len(s.allow) > 0 {
		add("AuthorizationPolicy", "allow", "rules: ["+strings.Join(s.allow, ", ")+"]")
	}
	if len(s.deny) > 0 {
		add("AuthorizationPolicy", "deny", "action: DENY, rules: ["+strings.Join(s.deny, ", ")+"]")
	}
	return documents
}

// observeRevision deploys services, sends the same requests as to every other revision, and
// writes the manifests with and without the cluster's pods.
func observeRevision(
	t *testing.T, binary string, services []editedService, settings map[string]string,
) *predictionTest {
	p := &predictionTest{T: t, binary: binary, dir: t.TempDir(), settings: settings}
	base := readCorrectMeshes(t)["jwt"].parent
	var documents []string
	for i, s := range services {
		documents = append(documents, s.manifests(fmt.Sprint("service-", i), base.value("jwks"))...)
	}
	repository, m := p.start(base.manifests("manifests"), strings.Join(documents, "\n---\n"), base.manifests("generated"))
	testutil.WriteFile(t, filepath.Join(p.dir, "cluster.yaml"), formatManifests(p.cluster.list()))
	testutil.WriteFile(t, filepath.Join(p.dir, "repository.yaml"), formatManifests(parseManifests(t, repository...)))

	random := rand.New(rand.NewPCG(3, 4))
	token := base.value("token")
	for i := range requestsPerService * len(services) {
		r := generateRequest(random, m, token)
		r.service = fmt.Sprint("service-", i%len(services))
		if random.IntN(5) == 0 { // The log masks these.
			r.path = pick(random, "/v/token=a1b2c3d4e5f6g7h8", "/v/token=b1b2c3d4e5f6g7h8", "/users/"+token)
		}
		p.requests = append(p.requests, r)
	}
	p.send(m)
	return p
}

// TestReplayMissesNoChange sends the same requests through proxies with different policies
// and settings. "replay --before" must list each one that gets another response.
func TestReplayMissesNoChange(t *testing.T) {
	t.Parallel()
	binary := testutil.Must(proxyproc.WaypointBinary(t.Context(), t.TempDir()))
	random := rand.New(rand.NewPCG(1, 2))
	var services, edited []editedService
	var names []string
	for i := range editedServices {
		services = append(services, generateService(random))
		edited = append(edited, services[i])
		if i > 0 {
			edited[i] = services[i].edited(random)
			names = append(names, fmt.Sprint("default/service-", i))
		}
	}
	revisions := map[string]*predictionTest{
		"the original":    observeRevision(t, binary, services, map[string]string{}),
		"edited policies": observeRevision(t, binary, edited, map[string]string{}),
		"changed settings": observeRevision(t, binary, services, map[string]string{
			proxysetting.TrustedGateways:    "cluster.local/ns/default/sa/" + predictedGateway,
			proxysetting.KeepEscapedSlashes: strings.Join(names, ","),
		}),
	}

	for from, before := range revisions {
		for to, after := range revisions {
			if from == to {
				continue
			}
			var changed, unedited []*predictedRequest
			for i, r := range before.requests {
				if r.isAllowed != after.requests[i].isAllowed {
					changed = append(changed, r)
				}
				if r.service == "service-0" && before.settings[proxysetting.TrustedGateways] == after.settings[proxysetting.TrustedGateways] {
					unedited = append(unedited, r)
				}
			}
			t.Logf("from %s to %s, %d of %d requests change", from, to, len(changed), len(before.requests))
			if len(changed) < 5 {
				t.Errorf("from %s to %s, too few requests change to test the comparison", from, to)
			}

			// Without the pods, the log does not show the clients.
			for _, file := range []string{"cluster.yaml", "repository.yaml"} {
				if listed := before.countListed(after, file, changed); listed < len(changed) {
					t.Errorf("from %s to %s, replay with %s misses %d of %d changes, such as that of %s",
						from, to, file, len(changed)-listed, len(changed), before.findMissed(after, file, changed))
				}
				if listed := before.countListed(after, file, unedited); listed > 0 {
					t.Errorf("from %s to %s, replay with %s lists %d requests to a Service without edits", from, to, file, listed)
				}
			}
		}
	}
}

// countListed returns how many of requests "replay --before" lists for the edit from p to after.
func (p *predictionTest) countListed(after *predictionTest, file string, requests []*predictedRequest) (listed int) {
	if len(requests) == 0 {
		return 0
	}
	var log []byte
	for _, r := range requests {
		log = fmt.Appendf(log, "%s\n", p.logLines[r.id])
	}
	out, _ := p.authz(log, "replay", "--before", file, "-f", filepath.Join(after.dir, file), "-", "-o", "json")
	var report struct{ Groups []struct{ Count int } }
	testutil.NoError(p, json.Unmarshal(out, &report))
	for _, g := range report.Groups {
		listed += g.Count
	}
	return listed
}

// findMissed returns one of requests that is not listed. It bisects them, because each
// attempt runs the command.
func (p *predictionTest) findMissed(
	after *predictionTest, file string, requests []*predictedRequest,
) *predictedRequest {
	for len(requests) > 1 {
		half := requests[:len(requests)/2]
		if p.countListed(after, file, half) < len(half) {
			requests = half
		} else {
			requests = requests[len(half):]
		}
	}
	return requests[0]
}
