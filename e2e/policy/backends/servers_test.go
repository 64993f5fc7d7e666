//go:build backends

package backends

import (
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/demorun"
	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

var installed = flag.String("servers", "", "the directory that install.sh has filled")

// Each server gives this response for /admin/users, and another one for /public/page.
const secret = "the list of users"

// A server returns the command that serves the files in dir/root on addr.
type server func(t *testing.T, dir, addr string) []string

func nginx(t *testing.T, dir, addr string) []string {
	config := "daemon off; master_process off; pid nginx.pid; events {} http { access_log off; "
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		config += kind + "_temp_path .; "
	}
	testutil.WriteFile(t, filepath.Join(dir, "nginx.conf"), config+"server { listen "+addr+"; root root; } }")
	return []string{*installed + "/usr/sbin/nginx", "-p", dir, "-e", "stderr", "-c", "nginx.conf"}
}

func caddy(t *testing.T, dir, addr string) []string {
	host, port, _ := net.SplitHostPort(addr)
	testutil.WriteFile(t, filepath.Join(dir, "Caddyfile"), fmt.Sprintf(
		"{\nadmin off\n}\n:%s {\nbind %s\nrespond /admin/users %q\nrespond /public/* page\n}\n", port, host, secret))
	return []string{*installed + "/usr/bin/caddy", "run", "--config", "Caddyfile"}
}

func tomcat(t *testing.T, dir, addr string) []string {
	host, port, _ := net.SplitHostPort(addr)
	testutil.WriteFile(t, filepath.Join(dir, "conf/server.xml"), `<Server port="-1"><Service name="s">
		<Connector address="`+host+`" port="`+port+`"/>
		<Engine name="e" defaultHost="h"><Host name="h"><Context path="" docBase="`+dir+`/root"/></Host></Engine>
		</Service></Server>`)
	testutil.WriteFile(t, filepath.Join(dir, "root/WEB-INF/web.xml"), `<web-app metadata-complete="true">
		<servlet><servlet-name>files</servlet-name>
			<servlet-class>org.apache.catalina.servlets.DefaultServlet</servlet-class></servlet>
		<servlet-mapping><servlet-name>files</servlet-name><url-pattern>/</url-pattern></servlet-mapping>
		</web-app>`)
	jars := *installed + "/usr/share/java/tomcat10-"
	classPath := jars + "embed-core.jar:" + jars + "annotations-api.jar:" + jars + "juli.jar"
	return []string{"java", "-Dcatalina.home=" + dir, "-cp", classPath, "org.apache.catalina.startup.Bootstrap"}
}

// start runs s until the test ends, and returns its address.
func start(t *testing.T, s server) string {
	dir := t.TempDir()
	testutil.WriteFile(t, filepath.Join(dir, "root/admin/users"), secret)
	testutil.WriteFile(t, filepath.Join(dir, "root/public/page"), "page")
	addr := portalloc.ClaimLoopbackAddress(t)
	args := s(t, dir, addr)
	command := exec.CommandContext(t.Context(), args[0], args[1:]...)
	command.Dir = dir
	command.Env = append(os.Environ(), "HOME="+dir)
	command.Stderr = t.Output()
	testutil.NoError(t, command.Start())
	t.Cleanup(func() { _ = command.Wait() })
	testutil.Within(t, 2*time.Minute, func() error {
		response, err := http.Get("http://" + addr + "/public/page")
		if err != nil {
			return err
		}
		return response.Body.Close()
	})
	return addr
}

// spellings returns paths that some server may take for /admin/users.
func spellings() (all []string) {
	starts := "/ // /%2f /;/ /./ /public/..%2f /public/%2e%2e;/ /public%2f..%2f /public/..%5c /public/;/../ /public/%252e%252e/"
	for start := range strings.FieldsSeq(starts) {
		for name := range strings.FieldsSeq("admin ADMIN %61dmin adm%C4%B0n admin;x") {
			for separator := range strings.FieldsSeq("/ // %2F %5C /.%2f") {
				for end := range strings.FieldsSeq("users Users users/ users;x users. users%20 users%3Fx") {
					all = append(all, start+name+separator+end)
				}
			}
		}
	}
	return all
}

func TestNoSpellingReachesDeniedHandler(t *testing.T) {
	// Each policy denies /admin/users and allows /public/page. The Service "open" has none
	// that does, and shows that the server accepts other spellings.
	policies := map[string]string{
		"open":       `rules: [{}]`,
		"exact":      `action: DENY, rules: [{to: [{operation: {paths: [/admin/users]}}]}]`,
		"prefix":     `action: DENY, rules: [{to: [{operation: {paths: [/admin/*]}}]}]`,
		"template":   `action: DENY, rules: [{to: [{operation: {paths: ["/admin/{*}"]}}]}]`,
		"deny-rest":  `action: DENY, rules: [{to: [{operation: {notPaths: [/public/*]}}]}]`,
		"allow":      `rules: [{to: [{operation: {paths: [/public/*]}}]}]`,
		"allow-rest": `rules: [{to: [{operation: {notPaths: [/admin/*]}}]}]`,
	}
	for name, s := range map[string]server{"nginx": nginx, "Caddy": caddy, "Tomcat": tomcat} {
		t.Run(name, func(t *testing.T) {
			addr := start(t, s)
			var mesh string
			backends := map[string]string{}
			for service, spec := range policies {
				backends[service] = addr
				mesh += fmt.Sprintf("---\n{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: %s, namespace: shop}, "+
					"spec: {targetRefs: [{kind: Service, group: '', name: %[1]s}], %s}}\n", service, spec)
			}
			demo := demorun.Start(t, mesh, backends)
			defer demo.Stop()
			get := func(service, path string) string {
				request := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+service+".shop"+path, http.NoBody))
				response, err := demo.Send(request, false)
				testutil.NoError(t, err)
				defer func() { _ = response.Body.Close() }()
				return string(testutil.Must(io.ReadAll(response.Body)))
			}
			accepted := 0
			for _, path := range spellings() {
				if get("open", path) != secret {
					continue
				}
				accepted++
				for service := range policies {
					if service != "open" && get(service, path) == secret {
						t.Errorf("%s bypasses the policy %s", path, service)
					}
				}
			}
			t.Logf("the server accepts %d of %d spellings", accepted, len(spellings()))
			if accepted < 10 {
				t.Errorf("the server accepts only %d spellings, so the test shows little", accepted)
			}
			for service := range policies {
				if body := get(service, "/public/page"); body != "page" {
					t.Errorf("with the policy %s, /public/page gives %q, want the page", service, body)
				}
			}
		})
	}
}
