//go:build lab

package lab

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// trafficMeshYAML has the Services of testSwitchTraffic. Envoy allows a request to
// staff if one of several x-group headers matches, and gowaypoint does not.
const trafficMeshYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: NAMESPACE, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: default}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: split, namespace: default}
spec:
  parentRefs: [{kind: Service, group: "", name: split, port: 5000}]
  rules: [{matches: [{path: {value: /hello}}], backendRefs: [{name: cart, port: 5000}]}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: login, namespace: default}
spec:
  targetRefs: [{kind: Service, group: "", name: login}]
  jwtRules: [{issuer: login.example, jwks: '{"keys":[{"kty":"oct","alg":"HS256","k":"MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE"}]}'}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: staff, namespace: default}
spec:
  targetRefs: [{kind: Service, group: "", name: staff}]
  rules: [{when: [{key: "request.headers[x-group]", values: [staff]}]}]
`

const trafficServiceYAML = `---
apiVersion: v1
kind: Service
metadata: {name: %s, namespace: default}
spec: {selector: {app: cart}, ports: [{name: http, port: 5000}, {name: grpc, port: 5002}]}
`

// A trafficTest is a namespace with an Envoy waypoint and the clients web and billing.
type trafficTest struct {
	waypointCLIRunner
	namespace string
	clients   map[string]PodMeshDialer
}

// testSwitchTraffic runs "waypoint switch" under traffic that is easy to misjudge.
func (mt *meshTest) testSwitchTraffic(ctx context.Context, t *testing.T) {
	envoy, err := EnvoyImage(ctx)
	if err != nil {
		t.Fatal(err)
	}
	envoy.Env = []string{"ISTIO_META_ISTIO_VERSION=" + envoyVersion}
	t.Cleanup(mt.PodRunner.AddImage(mt.defaultProxyImage, envoy))
	const toOurs = "waypoint switch --image " + WaypointImage + " -n "
	passwordForEnvoy := "---" + strings.Replace(fmt.Sprintf(versionedFilterYAML, "^"+envoyVersion), "/private", "/hello?private", 1)

	t.Run("small client is denied", func(t *testing.T) {
		s := mt.startTrafficTest(ctx, t, "small", "")
		repeat(t, 10*time.Millisecond, s.get(ctx, t, "web", "staff", "/hello", 200, "staff"))
		small := s.get(ctx, t, "billing", "staff", "/hello", 200, "dev", "staff")
		for range 20 {
			small()
		}
		repeat(t, 2*time.Second, small)
		s.run(ctx, t, toOurs+"small", "255", "staff.small.svc.cluster.local from small/billing: 0.0% of ", restored)
	})
	t.Run("unchanged traffic", func(t *testing.T) {
		s := mt.startTrafficTest(ctx, t, "same", "")
		repeat(t, 60*time.Millisecond, s.get(ctx, t, "web", "split", "/hello", 200))
		repeat(t, 300*time.Millisecond, s.get(ctx, t, "web", "split", "/favicon.ico", 404))
		repeat(t, 4*time.Second, s.get(ctx, t, "billing", "staff", "/hello", 200, "staff"))
		repeat(t, 300*time.Millisecond, s.get(ctx, t, "web", "staff", "/hello", 403))
		repeat(t, 50*time.Millisecond, s.call(ctx, t))
		repeat(t, 200*time.Millisecond, s.call(ctx, t, "authorization", "Bearer a.b.c"))
		work := s.get(ctx, t, "billing", "queue", "/hello", 200)
		// The worker is busy until the change, and then pauses for longer than the rollout.
		var resumeAt time.Time
		repeat(t, 200*time.Millisecond, func() {
			if resumeAt.IsZero() && s.deploys(ctx, WaypointImage) {
				resumeAt = time.Now().Add(30 * time.Second)
			}
			if time.Now().After(resumeAt) {
				work()
				work()
			}
		})
		out := s.run(ctx, t, toOurs+"same", "0", "\nverified: ", "ok   queue.", "ok   login.", "ok   other destinations: 100.0% of ")
		if strings.Contains(out, "nothing counted before") {
			t.Error("switch reported requests without a route as new failures, want them compared with the baseline")
		}
	})
	t.Run("denials become successes, and traffic stops during a revert", func(t *testing.T) {
		s := mt.startTrafficTest(ctx, t, "open", passwordForEnvoy)
		public := s.get(ctx, t, "web", "cart", "/hello", 200)
		stopPublic := repeat(t, 50*time.Millisecond, public)
		stopPrivate := repeat(t, 200*time.Millisecond, s.get(ctx, t, "web", "cart", "/hello?private", 401))
		s.run(ctx, t, toOurs+"open --force --verify 1s", "0", "from open/web: ", "may now be allowed", "\nnot verified: ",
			`run "waypoint top -n open waypoint"`)
		s.run(ctx, t, "waypoint top -n open waypoint --once --interval 1s", "0", "cart.open")
		stopPrivate()

		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() {
			defer stopPublic()
			s.run(ctx, t, "kubectl wait -n open deploy/waypoint --timeout 2m "+
				"'--for=jsonpath={.spec.template.spec.containers[0].image}="+mt.defaultProxyImage+"'", "0")
		})
		out := s.run(ctx, t, "waypoint switch --revert --verify 1s -n open", "0", "all traffic stopped",
			"\nnot verified: waypoint open/waypoint runs Envoy")
		if strings.Contains(out, "lacks the metric") {
			t.Error("switch reported that an idle Envoy lacks the metric, want no such warning")
		}
	})
	t.Run("rare 401s become successes", func(t *testing.T) {
		for namespace, doubt := range map[string]string{"rare": "from rare/web: status 401", "rare-plain": "lacks the metric"} {
			t.Run(namespace, func(t *testing.T) {
				s := mt.startTrafficTest(ctx, t, namespace, passwordForEnvoy)
				repeat(t, 50*time.Millisecond, s.get(ctx, t, "web", "staff", "/hello", 200, "staff"))
				repeat(t, 200*time.Millisecond, s.get(ctx, t, "web", "staff", "/hello", 403))
				private := s.get(ctx, t, "web", "staff", "/hello?private", 401, "staff")
				private()
				repeat(t, 15*time.Second, private)
				s.run(ctx, t, toOurs+namespace+" --force --verify 1s", "0", doubt, "may now be allowed", "\nnot verified: ")
			})
		}
	})
	t.Run("Envoy without the metric", func(t *testing.T) {
		s := mt.startTrafficTest(ctx, t, "swap-plain",
			"---"+strings.Replace(fmt.Sprintf(switchFilterYAML, ffiFilter), "namespace: swap", "namespace: default", 1))
		repeat(t, 20*time.Millisecond, s.get(ctx, t, "web", "cart", "/hello", 200))
		s.run(ctx, t, toOurs+"swap-plain", "255", "fewer reached its endpoints", restored)
	})
}

func (mt *meshTest) startTrafficTest(ctx context.Context, t *testing.T, namespace, more string) *trafficTest {
	text := trafficMeshYAML + more + deploymentYAML("cart", "cart", "v1", HelloV1Image) +
		deploymentYAML("web", "web", "v1", HelloV1Image, "pause") +
		deploymentYAML("billing", "billing", "v1", HelloV1Image, "pause")
	for _, name := range []string{"cart", "queue", "split", "login", "staff"} {
		text += fmt.Sprintf(trafficServiceYAML, name)
	}
	mt.applyManifests(ctx, t, strings.NewReplacer("NAMESPACE", namespace, "namespace: default", "namespace: "+namespace).Replace(text))
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace "+namespace+" --wait=false") })
	s := &trafficTest{waypointCLIRunner{meshTest: mt}, namespace, map[string]PodMeshDialer{}}
	podName := func(selector string) string {
		pods, err := mt.WaitForReadyPods(ctx, namespace, selector, 1, 2*time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		return pods[0].Name
	}
	podName("app=cart")
	podName(waypointPodSelector)
	for _, name := range []string{"web", "billing"} {
		client, err := mt.ClientViaWaypoint(ctx, namespace, podName("app="+name), waypointName)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(client.Close)
		s.clients[name] = client
	}
	return s
}

// deploys reports whether the waypoint's Deployment has the given image.
func (s *trafficTest) deploys(ctx context.Context, image string) bool {
	d, err := s.KubeClient.AppsV1().Deployments(s.namespace).Get(ctx, waypointName, metav1.GetOptions{})
	return err == nil && d.Spec.Template.Spec.Containers[0].Image == image
}

// get returns a function that sends a request with an x-group header for each of
// groups. It first waits until the response has the given status.
func (s *trafficTest) get(
	ctx context.Context, t *testing.T, from, service, path string, status int, groups ...string,
) func() {
	vip, err := s.VIP(ctx, s.namespace, service, 5000)
	if err != nil {
		t.Fatal(err)
	}
	client := s.clients[from].HTTPClient(vip, false)
	var headers []string
	for _, group := range groups {
		headers = append(headers, "x-group", group)
	}
	testutil.Within(t, 30*time.Second, func() error {
		if r := sendRequestToPath(client, http.MethodGet, path, headers...); r.status != status {
			return fmt.Errorf("GET %s%s: got %s, want %d", service, path, r, status)
		}
		return nil
	})
	return func() { sendRequestToPath(client, http.MethodGet, path, headers...) }
}

// call returns a function that makes a gRPC call from web to login.
func (s *trafficTest) call(ctx context.Context, t *testing.T, headers ...string) func() {
	vip, err := s.VIP(ctx, s.namespace, "login", 5002)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := grpc.NewClient("passthrough:///login:5002", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return s.clients["web"].Connect(ctx, vip)
		}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return func() {
		ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(ctx, headers...), 10*time.Second)
		defer cancel()
		_, _ = healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{}) // the command judges it
	}
}

// repeat calls f at every interval until stop is called or the test ends.
func repeat(t *testing.T, interval time.Duration, f func()) (stop func()) {
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		for tick := time.Tick(interval); ; f() {
			select {
			case <-ctx.Done():
				return
			case <-tick:
			}
		}
	})
	return stop
}
