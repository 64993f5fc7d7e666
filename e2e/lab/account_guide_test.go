//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// accountGuideMesh gives cart two Services, a waypoint and an ingress Gateway.
const accountGuideMesh = `
app stranger
for name in cart cart-v1; do
	object v1 Service $name "selector: {app: cart},
		ports: [{name: http, port: 80, targetPort: 5000}, {name: tcp, port: 5001}, {name: grpc, port: 5002}]"
done
object gateway.networking.k8s.io/v1 Gateway ingress "gatewayClassName: istio, listeners: [{name: http, port: 8080, protocol: HTTP}]"
object gateway.networking.k8s.io/v1 HTTPRoute ingress "parentRefs: [{name: ingress}], rules: [{backendRefs: [{name: cart, port: 80}]}]"
enroll
k rollout status deployment/ingress-istio --timeout 1m
`

// applyCallers returns the script that deploys the waypoint's policy, with one more target.
func applyCallers(target string) string {
	return `object security.istio.io/v1 AuthorizationPolicy callers "
		targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}, ` + target + `],
		rules: [{from: [{source: {principals: [cluster.local/ns/$NS/sa/client]}}]},
			{from: [{source: {principals: [cluster.local/ns/$NS/sa/ingress-istio]}}], to: [{operation: {methods: [GET]}}]}]"`
}

// testAccountGuide runs the commands of docs/guides/service-account-waypoint.md for
// Services that are protected as in the security guide. After each command, a
// stranger must still be denied everywhere, and the other clients must still work.
func (mt *meshTest) testAccountGuide(ctx context.Context, t *testing.T) {
	const namespace = "account-guide"
	readGuide := func(name string) string {
		return strings.NewReplacer("-n shop", "-n "+namespace, "namespace: shop", "namespace: "+namespace,
			"/ns/shop/", "/ns/"+namespace+"/", "registry.example/gowaypoint/waypoint:0.1.0", WaypointImage,
		).Replace(testutil.ReadFile(t, "../../docs/guides/"+name+".md"))
	}
	find := func(guide, pattern string) string {
		m := regexp.MustCompile(pattern).FindStringSubmatch(guide)
		if m == nil {
			t.Fatalf("the guide has no match for %q", pattern)
		}
		return m[1]
	}
	guide, security := readGuide("service-account-waypoint"), readGuide("security")
	applyBlock := func(guide string) string {
		return "kubectl apply -f - <<EOF\n" + find(guide, "```yaml\n([^`]*cart-through-waypoint[^`]*)```") + "EOF\n"
	}
	image, err := EnvoyImage(ctx) // for the ingress gateway
	testutil.NoError(t, err)
	image.Env = []string{"ISTIO_META_ISTIO_VERSION=" + envoyVersion}
	defer mt.PodRunner.AddImage(mt.defaultProxyImage, image)()
	a := mt.newAccountTest(ctx, t, namespace)
	a.run(accountGuideMesh, 0)

	admitted := a.probes("client", "cart", "cart-v1")
	denied := append(a.probes("stranger", "cart", "cart-v1", "pod"), a.probes("client", "pod")...)
	admitted = append(admitted, a.ingressProbe(http.MethodGet))
	denied = append(denied, a.ingressProbe(http.MethodPost))

	// A stage that fails does not hide the failures of the later ones.
	stage := func(name string, run func(*accountTest)) {
		t.Run(name, func(t *testing.T) { run(&accountTest{mt, ctx, t, namespace}) })
	}
	stage("every call works without policies", func(a *accountTest) {
		testutil.Within(a.t, time.Minute, func() error { return errors.Join(admitted.check(true), denied.check(true)) })
	})
	stage("the security guide", func(a *accountTest) {
		a.run(applyCallers(""), 0)
		a.run(applyBlock(security)+find(security, "(kubectl label service .*)"), 0)
		testutil.Within(a.t, 30*time.Second, func() error {
			return errors.Join(admitted.check(true), denied.check(false))
		})
	})
	stage("apply stops while the pods admit only the old waypoint", func(a *accountTest) {
		a.run(find(guide, "(?m)^(waypoint apply .*)"), 2, "sa/cart-waypoint")
	})
	a.run(applyBlock(guide), 0)
	stage("apply stops while a manifest lacks the new Gateway", func(a *accountTest) {
		out := a.run(find(guide, "(?m)^(waypoint apply .*)"), 2, "is managed by kubectl apply")
		a.run(applyCallers(find(out, "run the command again: (.*)")), 0)
	})
	commands := regexp.MustCompile("(?m)^waypoint .*").FindAllString(guide, -1)
	if len(commands) != 5 {
		t.Fatalf("the guide has the commands %q, want apply, status, canary, apply for GitOps and delete", commands)
	}
	for _, command := range commands {
		if strings.HasPrefix(command, "waypoint delete ") {
			stage("the policies pass lint", func(a *accountTest) {
				// The disabled rule is about the method in this test's own policy.
				a.run("w authz lint --cluster --disable l7-on-tcp-port", 0)
			})
		}
		stage(strings.Fields(command)[1], func(a *accountTest) {
			a.run("cd "+stateDir+"; "+command, 0) // one command writes a file
			// A canary gets only one connection in ten.
			for range 10 {
				testutil.NoError(a.t, denied.check(false))
			}
			testutil.Within(a.t, 30*time.Second, func() error { return admitted.check(true) })
			if out := a.run("w status --wait 30s", 0); strings.Contains(out, "enforces no ALLOW policy") {
				a.t.Error("status warns that the waypoint lets every client in")
			}
		})
	}
}

// A probe makes one call on a new connection.
type probe struct {
	name string
	call func() error
}

type probeList []probe

// check returns an error for each probe whose success differs from want.
func (all probeList) check(want bool) error {
	var problems []error
	for _, p := range all {
		switch err := p.call(); {
		case err != nil && want:
			problems = append(problems, fmt.Errorf("%s failed, want success: %w", p.name, err))
		case err == nil && !want:
			problems = append(problems, fmt.Errorf("%s succeeded, want a denial", p.name))
		}
	}
	return errors.Join(problems...)
}

func (a *accountTest) podIP(selector string) string {
	pods, err := a.WaitForReadyPods(a.ctx, a.namespace, selector, 1, 0)
	testutil.NoError(a.t, err)
	return pods[0].Status.PodIP
}

// probes returns an HTTP, a TCP and a gRPC probe from the pod of the given app to
// each Service. The name "pod" stands for the address of cart's pod.
func (a *accountTest) probes(app string, services ...string) (all probeList) {
	pods, err := a.WaitForReadyPods(a.ctx, a.namespace, "app="+app, 1, 0)
	testutil.NoError(a.t, err)
	dialer, err := a.MeshRoutedClient(a.ctx, a.namespace, pods[0].Name)
	testutil.NoError(a.t, err)
	a.t.Cleanup(dialer.Close)
	for _, service := range services {
		web := a.podIP("app=cart") + ":5000"
		if service != "pod" {
			web, err = a.VIP(a.ctx, a.namespace, service, 80)
			testutil.NoError(a.t, err)
		}
		ip, _, _ := strings.Cut(web, ":")
		client := dialer.HTTPClient(web, false)
		name := " from " + app + " to " + service
		all = append(all,
			probe{"HTTP" + name, func() error { return checkHello(client, http.MethodGet) }},
			probe{"TCP" + name, func() error { return checkTCP(a.ctx, dialer, ip+":5001") }},
			probe{"gRPC" + name, func() error { return checkGRPC(a.ctx, dialer, ip+":5002") }},
		)
	}
	return all
}

// ingressProbe returns a probe from outside the mesh to the ingress gateway.
func (a *accountTest) ingressProbe(method string) probe {
	address := a.podIP("gateway.networking.k8s.io/gateway-name=ingress") + ":8080"
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	client := &http.Client{
		Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true},
		Timeout:   10 * time.Second,
	}
	return probe{method + " through the ingress gateway", func() error { return checkHello(client, method) }}
}

func checkHello(client *http.Client, method string) error {
	if r := sendHello(client, method); r.status != http.StatusOK {
		return errors.New(r.String())
	}
	return nil
}

func checkTCP(ctx context.Context, dialer PodMeshDialer, address string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	conn, err := dialer.Connect(ctx, address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	return checkEcho(conn)
}

func checkGRPC(ctx context.Context, dialer PodMeshDialer, address string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return dialer.Connect(ctx, address) }))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	_, err = healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
	return err
}
