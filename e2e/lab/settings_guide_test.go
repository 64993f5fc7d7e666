//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	settingsNamespace = "lists"
	// settingsGateway is the identity of the client web, which acts as an ingress controller.
	settingsGateway = "cluster.local/ns/lists/sa/web"

	officeRange   = "203.0.113.0/24"
	officeAddress = "203.0.113.7"
	strangerRange = "198.51.100.0/24"
	strangerIP    = "198.51.100.9"
)

const templatePolicyYAML = `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: npm, namespace: default}
spec:
  targetRefs: [{kind: Service, group: "", name: npm}]
  rules: [{to: [{operation: {paths: ["/{*}"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: npm-secrets, namespace: default}
spec:
  targetRefs: [{kind: Service, group: "", name: npm}]
  action: DENY
  rules: [{to: [{operation: {paths: ["/secrets/*"]}}]}]
`

const addressPolicyYAML = `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: %[1]s, namespace: lists}
spec:
  targetRefs: [{kind: Service, group: "", name: %[1]s}]
  action: %[2]s
  rules: [{from: [%[3]s]}]
`

// addressServices has a Service for each row of the table in docs/guides/migrate.md.
var addressServices = []string{"cart", "queue", "split"}

// rollbackRowPattern captures the action, the source and its two replacements in such a row.
var rollbackRowPattern = regexp.MustCompile("(?m)^\\| (ALLOW|DENY)[^|]*\\| `([^`]+)` \\| `([^`]+)` and `([^`]+)` \\|$")

// A settingsTest has a waypoint whose policies need both of gowaypoint's lists. The client
// web forwards addresses, billing forges them, and the pod cart is allowed by its own.
type settingsTest struct {
	*trafficTest
	podIPs map[string]string
}

// testSettingsGuides follows what the guides say about the list of gateways and about
// escaped slashes: from Envoy to gowaypoint and back.
func (mt *meshTest) testSettingsGuides(ctx context.Context, t *testing.T) {
	envoy, err := EnvoyImage(ctx)
	testutil.NoError(t, err)
	envoy.Env = []string{"ISTIO_META_ISTIO_VERSION=" + envoyVersion}
	t.Cleanup(mt.PodRunner.AddImage(mt.defaultProxyImage, envoy))
	s := mt.startSettingsTest(ctx, t)
	s.applyAddressPolicies(ctx, t, false)
	const command = "waypoint switch -n " + settingsNamespace
	const toOurs = command + " --verify 1s --image " + WaypointImage

	office := s.request(ctx, t, "web", "cart", "/hello", officeAddress, true)
	scoped := s.request(ctx, t, "billing", "npm", "/@scope%2fname", "", true)
	busy := s.request(ctx, t, "billing", "npm", "/hello", "", true)
	repeat(t, 20*time.Millisecond, func() { _ = busy() }) // the command judges it

	for setting, rare := range map[string]func() error{"TRUSTED_GATEWAYS": office, "KEEP_ESCAPED_SLASHES": scoped} {
		t.Run("a rare denial undoes the switch without "+setting, func(t *testing.T) {
			repeat(t, 6*time.Second, func() { _ = rare() })
			s.run(ctx, t, toOurs, "255", "which GOWAYPOINT_"+setting+" would allow", restored, "is intended, run the command again with --verify 0")
		})
	}

	t.Run("the documented manifest prepares the switch", func(t *testing.T) {
		s.applyDocumentedGateway(ctx, t)
		repeat(t, time.Second, func() {
			_ = office()
			_ = scoped()
		})
		for _, path := range []string{"/a%2F..%2F..%2Fb%2Fc", "/secrets%2Fkey"} {
			probe := s.sender(ctx, t, "billing", "npm", path, "", false)
			repeat(t, 4*time.Second, func() { _ = probe() })
		}
		s.run(ctx, t, toOurs, "0", "runs gowaypoint in 1 of 1 pods")
		testutil.NoError(t, office())
		testutil.NoError(t, scoped())
		s.request(ctx, t, "billing", "npm", "/secrets%2Fkey", "", false)
	})

	t.Run("the order of a rollback is safe", func(t *testing.T) {
		stop := s.watchAddressPolicies(ctx, t)
		defer stop()
		s.run(ctx, t, command+" --revert", "2", "to fix: first, ", "migrate.md#roll-back-with-a-list-of-gateways", "with --force")
		s.applyAddressPolicies(ctx, t, true)
		guide := testutil.ReadFile(t, "../../docs/guides/migrate.md")
		revert := documentedLine(t, guide, "waypoint switch -n shop --revert --f")
		s.run(ctx, t, strings.Replace(revert, "shop", settingsNamespace, 1), "0", "runs Envoy in 1 of 1 pods")
		s.changePods(ctx, t, func() {
			s.run(ctx, t, "kubectl annotate gateway.gateway.networking.k8s.io waypoint proxy.istio.io/config- -n "+settingsNamespace, "0")
		})
	})

	t.Run("without its first step, a rollback admits a forged address", func(t *testing.T) {
		s.applyAddressPolicies(ctx, t, false)
		for _, service := range addressServices {
			s.request(ctx, t, "billing", service, "/hello", officeAddress, true)
		}
	})
}

func (mt *meshTest) startSettingsTest(ctx context.Context, t *testing.T) *settingsTest {
	more := fmt.Sprintf(trafficServiceYAML, "npm") + templatePolicyYAML
	s := &settingsTest{trafficTest: mt.startTrafficTest(ctx, t, settingsNamespace, more), podIPs: map[string]string{}}
	for _, name := range []string{"cart", "billing"} {
		pods, err := mt.WaitForReadyPods(ctx, settingsNamespace, "app="+name, 1, time.Minute)
		testutil.NoError(t, err)
		s.podIPs[name] = pods[0].Status.PodIP
		if s.clients[name] == nil {
			s.clients[name], err = mt.ClientViaWaypoint(ctx, settingsNamespace, pods[0].Name, waypointName)
			testutil.NoError(t, err)
			t.Cleanup(s.clients[name].Close)
		}
	}
	return s
}

// applyAddressPolicies gives each of addressServices the policy of one row of the guide's
// table, with its replacement if isEdited is true. Each admits the office and the pod cart,
// but neither strangers nor the pod billing.
func (s *settingsTest) applyAddressPolicies(ctx context.Context, t *testing.T, isEdited bool) {
	rows := rollbackRowPattern.FindAllStringSubmatch(testutil.ReadFile(t, "../../docs/guides/migrate.md"), -1)
	if len(rows) != len(addressServices) {
		t.Fatalf("the guide's table has %d rows, want %d", len(rows), len(addressServices))
	}
	for i, row := range rows {
		action, source := row[1], row[2]
		ranges := officeRange + ", " + s.podIPs["cart"]
		if action == "DENY" && !strings.Contains(source, "not") {
			ranges = strangerRange + ", " + s.podIPs["billing"]
		}
		from := "{source: " + source + "}"
		if isEdited {
			from = "{source: " + row[3] + "}, {source: " + row[4] + "}"
		}
		from = strings.NewReplacer("RANGES", "["+ranges+"]", "GATEWAYS", "["+settingsGateway+"]").Replace(from)
		s.applyManifests(ctx, t, fmt.Sprintf(addressPolicyYAML, addressServices[i], action, from))
	}
}

// applyDocumentedGateway applies the manifest in docs/guides/unexpected-403.md. As the guide
// says, it adds the settings before it changes the image.
func (s *settingsTest) applyDocumentedGateway(ctx context.Context, t *testing.T) {
	manifest := docManifestPattern.FindStringSubmatch(testutil.ReadFile(t, "../../docs/guides/unexpected-403.md"))
	if manifest == nil {
		t.Fatal("the guide has no manifest")
	}
	text := strings.NewReplacer(
		"sidecar.istio.io/proxyImage: "+documentedRepository+":"+installedVersion, "",
		"cluster.local/ns/ingress-nginx/sa/ingress-nginx", settingsGateway,
		"shop", settingsNamespace,
	).Replace(manifest[1])
	s.changePods(ctx, t, func() { s.applyManifests(ctx, t, text) })
}

// changePods calls edit, and waits until that has replaced the waypoint's pod.
func (s *settingsTest) changePods(ctx context.Context, t *testing.T, edit func()) {
	old, err := s.WaitForReadyPods(ctx, settingsNamespace, waypointPodSelector, 1, time.Minute)
	testutil.NoError(t, err)
	edit()
	s.run(ctx, t, "kubectl wait --for=delete --timeout 2m -n "+settingsNamespace+" pod/"+old[0].Name, "0")
}

// sender returns a function that sends a request, with x-forwarded-for unless forwarded is
// empty. That function returns an error unless the response agrees with isAllowed.
func (s *settingsTest) sender(
	ctx context.Context, t *testing.T, from, service, path, forwarded string, isAllowed bool,
) func() error {
	vip, err := s.VIP(ctx, s.namespace, service, 5000)
	testutil.NoError(t, err)
	client := s.clients[from].HTTPClient(vip, false)
	var headers []string
	if forwarded != "" {
		headers = []string{"x-forwarded-for", forwarded}
	}
	return func() error {
		r := sendRequestToPath(client, http.MethodGet, path, headers...)
		if r.err != nil && r.connReused { // a pod that stops closes its idle connections
			r = sendRequestToPath(client, http.MethodGet, path, headers...)
		}
		isServed := r.status == http.StatusOK || r.status == http.StatusNotFound // the application has few paths
		if (isAllowed && isServed) || (!isAllowed && r.status == http.StatusForbidden) {
			return nil
		}
		return fmt.Errorf("GET %s%s from %s for %q: got %s, want allowed = %v", service, path, from, forwarded, r, isAllowed)
	}
}

// request is like sender, but first waits until a response agrees with isAllowed.
func (s *settingsTest) request(
	ctx context.Context, t *testing.T, from, service, path, forwarded string, isAllowed bool,
) func() error {
	send := s.sender(ctx, t, from, service, path, forwarded, isAllowed)
	testutil.Within(t, 30*time.Second, send)
	return send
}

// watchAddressPolicies fails the test if any client of addressServices gets a wrong response
// before stop has returned. stop also sends each request once more.
func (s *settingsTest) watchAddressPolicies(ctx context.Context, t *testing.T) (stop func()) {
	var requests []func() error
	for _, service := range addressServices {
		requests = append(requests,
			s.request(ctx, t, "web", service, "/hello", officeAddress, true),
			s.request(ctx, t, "web", service, "/hello", strangerIP, false),
			s.request(ctx, t, "cart", service, "/hello", "", true),
			s.request(ctx, t, "cart", service, "/hello", strangerIP, false),
			s.request(ctx, t, "billing", service, "/hello", "", false),
			s.request(ctx, t, "billing", service, "/hello", officeAddress, false))
	}
	sendAll := func() {
		for _, send := range requests {
			if err := send(); err != nil {
				t.Error(err)
			}
		}
	}
	cancel := repeat(t, 200*time.Millisecond, sendAll)
	return func() {
		cancel()
		sendAll()
	}
}
