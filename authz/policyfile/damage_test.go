package policyfile_test

import (
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	allowAllYAML = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: all, namespace: shop}, spec: {rules: [{}]}}\n"
	serviceYAML  = "apiVersion: v1\nkind: Service\nmetadata: {name: cart, namespace: shop}\n"
)

// denyYAML returns a policy that denies /admin. It lacks its meaning if any line
// is missing.
func denyYAML(name string) string {
	return "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata:\n  name: " + name +
		"\n  namespace: shop\nspec:\n  rules:\n  - to:\n    - operation:\n        paths:\n        - /admin\n  action: DENY\n"
}

// A lockedFS is a file system in memory that a test can edit while it is watched.
type lockedFS struct {
	mu    sync.Mutex
	files fstest.MapFS
}

func (l *lockedFS) Open(name string) (fs.File, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.files.Open(name)
}

func (l *lockedFS) set(name, text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.files[name] = &fstest.MapFile{Data: []byte(text)}
}

func (l *lockedFS) remove(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.files, name)
}

// A watchedFiles is a Watcher of files in memory. It needs a synctest bubble.
type watchedFiles struct {
	*policyfile.Watcher
	files *lockedFS
}

func watchFiles(t *testing.T, deny string) watchedFiles {
	files := &lockedFS{files: fstest.MapFS{"allow.yaml": {Data: []byte(allowAllYAML)}, "deny.yaml": {Data: []byte(deny)}}}
	w, err := policyfile.Options{FS: files, For: "Service/shop/cart", Log: discardLogger}.Watch(".")
	testutil.NoError(t, err)
	t.Cleanup(w.Close)
	synctest.Wait()
	return watchedFiles{w, files}
}

// write replaces a file, and then pauses for longer than a reload takes.
func (w watchedFiles) write(name, text string) {
	w.files.set(name, text)
	awaitReload()
}

func awaitReload() {
	time.Sleep(3 * time.Second)
	synctest.Wait()
}

func allowsAdmin(w *policyfile.Watcher) bool {
	return w.Current().Decide(newGetRequest("/admin")).Allowed
}

// randomDenyFile returns a file that denies /admin in one of the formats that
// people save.
func randomDenyFile(r *rand.Rand) string {
	deny := denyYAML(fmt.Sprint("deny-", r.IntN(1000)))
	asJSON := func(text string) string { return string(testutil.Must(yaml.YAMLToJSON([]byte(text)))) }
	item := "- " + strings.ReplaceAll(strings.TrimSpace(deny), "\n", "\n  ") + "\n"
	other := strings.Replace(allowAllYAML, "name: all", "name: other", 1)
	formats := []string{
		deny,
		"# No admins.\n---\n" + deny,
		other + "---\n" + deny,
		serviceYAML + "---\n" + deny,
		deny + "---\n" + other,
		"apiVersion: v1\nitems:\n" + item + "kind: List\n",
		"apiVersion: v1\nkind: List\nitems:\n" + item,
		asJSON(deny),
		asJSON(other) + "\n" + asJSON(deny) + "\n",
	}
	text := formats[r.IntN(len(formats))]
	if r.IntN(3) == 0 {
		text = strings.ReplaceAll(text, "\n", "\r\n")
	}
	if r.IntN(4) == 0 {
		text = "\ufeff" + text
	}
	return text
}

// looksComplete reports whether prefix could be a file that someone wrote. Its
// last document must have reached a name.
func looksComplete(prefix string) bool {
	prefix = strings.TrimRight(prefix, "- \r\n")
	if i := strings.LastIndex(prefix, "---"); i >= 0 {
		prefix = prefix[i:]
	}
	return strings.Contains(prefix, "name")
}

// TestTruncationNeverLosesDeny cuts files at every byte, with a writer that
// pauses there. Half of the writers repeat the file, and half write a new one.
func TestTruncationNeverLosesDeny(t *testing.T) {
	t.Parallel()
	for seed := range testutil.Scaled[uint64](40) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 2))
			old := randomDenyFile(r)
			next := old
			if seed%2 == 1 {
				next = randomDenyFile(r)
			}
			w := watchFiles(t, old)
			for n := range len(next) {
				prefix := next[:n]
				w.write("deny.yaml", prefix)
				if w.Err() != nil {
					if allowsAdmin(w.Watcher) {
						t.Fatalf("seed %d: /admin is allowed after the error %v", seed, w.Err())
					}
					continue
				}
				endsLine := strings.HasSuffix(prefix, "\n") || next[n] == '\r' || next[n] == '\n'
				if allowsAdmin(w.Watcher) && (!looksComplete(prefix) || (next == old && !endsLine)) {
					t.Fatalf("seed %d: /admin is allowed without an error after the file was cut to %q", seed, prefix)
				}
				w.write("deny.yaml", old)
			}
			w.write("deny.yaml", next)
			if w.Err() != nil || allowsAdmin(w.Watcher) {
				t.Fatalf("seed %d: the complete file gives the error %v, or allows /admin", seed, w.Err())
			}
		})
	}
}

func TestReloadTellsDamageFromEdits(t *testing.T) {
	deny := denyYAML("deny")
	typedList := "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicyList\n" +
		"items: [{metadata: {name: deny, namespace: shop}, spec: {action: DENY, rules: [{}]}}]\n"
	for _, c := range []struct {
		name, file, text string
		deleteDeny       bool
		wantErr          string
		wantAllowed      bool
	}{
		{name: "empty", file: "deny.yaml", wantErr: "deny.yaml: the file is empty"},
		{name: "comment", file: "deny.yaml", text: "# none\n", wantErr: "is empty"},
		{name: "invalid YAML", file: "deny.yaml", text: "a: [\n", wantErr: "deny.yaml: yaml:"},
		{name: "zeros", file: "deny.yaml", text: "\x00\x00\x00\x00", wantErr: "deny.yaml"},
		{name: "cut UTF-16", file: "deny.yaml", text: "\xff\xfea\x00p", wantErr: "deny.yaml"},
		{name: "error page", file: "deny.yaml", text: "404 Not Found\n", wantErr: "not a Kubernetes object"},
		{name: "cut in a value", file: "deny.yaml", text: strings.Split(deny, "min")[0], wantErr: "cut short"},
		{name: "cut before the action", file: "deny.yaml", text: strings.TrimSuffix(deny, "  action: DENY\n"), wantErr: "cut short"},
		{name: "cut before the spec", file: "deny.yaml", text: strings.Split(deny, "spec")[0], wantErr: "cut short"},
		{name: "renamed and empty", file: "new.yaml", deleteDeny: true, wantErr: "new.yaml: the file is empty"},
		{name: "new partial policy", file: "new.yaml", text: deny[:30], wantErr: "cut short"},
		{name: "new invalid YAML", file: "new.yaml", text: "a: [\n", wantErr: "new.yaml: yaml:"},

		{name: "deleted", file: "allow.yaml", text: allowAllYAML, deleteDeny: true, wantAllowed: true},
		{name: "only a Service left", file: "deny.yaml", text: serviceYAML, wantAllowed: true},
		{name: "empty list", file: "deny.yaml", text: "apiVersion: v1\nkind: List\nitems: []\n", wantAllowed: true},
		{name: "action changed", file: "deny.yaml", text: strings.Replace(deny, "DENY", "ALLOW", 1), wantAllowed: true},
		{name: "typed list", file: "deny.yaml", text: typedList},
		{name: "last newline removed", file: "deny.yaml", text: strings.TrimSpace(deny)},
		{name: "new unrelated file", file: "settings.json", text: `{"port": 80}`},
		{name: "new empty file", file: "new.yaml"},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := watchFiles(t, deny)
			if c.deleteDeny {
				w.files.remove("deny.yaml")
			}
			w.write(c.file, c.text)
			if err := w.Err(); (err == nil) != (c.wantErr == "") || !strings.Contains(fmt.Sprint(err), c.wantErr) {
				t.Errorf("%s: Err() = %v, want %q", c.name, err, c.wantErr)
			}
			if got := allowsAdmin(w.Watcher); got != c.wantAllowed {
				t.Errorf("%s: /admin allowed = %v, want %v", c.name, got, c.wantAllowed)
			}
		})
	}
}

// A reload compares a file with the version in effect, not with the first one.
func TestPolicyAddedByReloadIsProtected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := watchFiles(t, "")
		w.write("deny.yaml", denyYAML("deny"))
		w.write("deny.yaml", "")
		if w.Err() == nil || allowsAdmin(w.Watcher) {
			t.Errorf("Err() = %v and /admin allowed = %v, want an error and a denial", w.Err(), allowsAdmin(w.Watcher))
		}
	})
}

func TestEndOfFileCanBeRemoved(t *testing.T) {
	const rule = "  - to: [{operation: {paths: [/admin]}}]\n"
	head, _, _ := strings.Cut(denyYAML("first"), "  rules:")
	kept := head + "  action: DENY\n  rules:\n  - to: [{operation: {paths: [/other]}}]\n"
	for _, removed := range []string{rule, "---\n" + denyYAML("second")} {
		synctest.Test(t, func(t *testing.T) {
			w := watchFiles(t, kept+removed)
			w.write("deny.yaml", kept)
			if w.Err() != nil || !allowsAdmin(w.Watcher) {
				t.Errorf("without %q, Err() = %v and /admin allowed = %v, want the edit applied", removed, w.Err(), allowsAdmin(w.Watcher))
			}
		})
	}
}

// Other objects decide which policies apply.
func TestDamagedMeshConfigKeepsDeny(t *testing.T) {
	const mesh = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio, namespace: istio-system}\ndata: {mesh: 'rootNamespace: root'}\n"
	synctest.Test(t, func(t *testing.T) {
		w := watchFiles(t, strings.Replace(denyYAML("deny"), "shop", "root", 1))
		w.write("mesh.yaml", mesh)
		for n := range strings.Index(mesh, "\ndata") {
			if w.write("mesh.yaml", mesh[:n]); allowsAdmin(w.Watcher) {
				t.Fatalf("/admin is allowed after the file was cut to %q", mesh[:n])
			}
		}
	})
}

func TestUnrelatedFileCanBeRenamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := watchFiles(t, denyYAML("deny"))
		w.write("a.json", `{"port": 80}`)
		w.files.remove("a.json")
		w.write("b.json", `{"port": 80}`)
		testutil.NoError(t, w.Err())
	})
}

// A server that restarts has no previous version of a file.
func TestLoadRejectsDamage(t *testing.T) {
	head, _, _ := strings.Cut(denyYAML("deny"), "  rules:")
	dryRun := func(value string) string {
		return strings.Replace(denyYAML("deny"), "spec:", "  annotations: {istio.io/dry-run: '"+value+"'}\nspec:", 1)
	}
	const otherTarget = "  targetRefs: [{kind: Service, name: other}]\n"
	damaged := []string{
		"{{ broken",
		"a: {{ .b }} c\n",
		"404 Not Found\n",
		"\x00\x00\x00\x00",
		serviceYAML + "---\napiVer",
		"apiVersion: v1\nkind: ConfigMap\n",
		"apiVersion: v1\nitems:\n",
		"apiVersion: v1\nkind: List\nitems:\n- apiVer",
		"metadata: {name: deny}\nspec: {action: DENY}\n",
		head + "  action: DENY\n  rules: []\n",
		head + "  action: CUSTOM\n  provider: {name: opa}\n",
		head + otherTarget + "  action: DENY\n",
		head + otherTarget + "  rules: [{to: [{operation: {ports: [http]}}]}]\n",
		dryRun("maybe"),
		strings.Replace(dryRun("true"), "DENY", "AUDIT", 1),
	}
	whole := head + "  action: DENY\n  rules: [{to: [{operation: {paths: [/admin]}}]}]"
	for n := 1; n < len(whole); n++ {
		// A cut between these lines leaves a valid allow-nothing policy.
		if log, _ := loadBesideAllow(whole[:n]); whole[n-1] != '\n' || !strings.Contains(log, "field=spec") {
			damaged = append(damaged, whole[:n])
		}
	}
	for _, text := range damaged {
		if _, err := loadBesideAllow(text); err == nil || !strings.Contains(err.Error(), "b.yaml") {
			t.Errorf("Load() with %q: error = %v, want one that names b.yaml", text, err)
		}
	}
}

func TestLoadReportsFilesWithoutObjects(t *testing.T) {
	for text, wantLog := range map[string]bool{
		"":                              true,
		"# none\n---\n":                 true,
		"port: 80\n":                    true,
		"80: http\n":                    true,
		"- a\n- b\n":                    true,
		"{}":                            true,
		"apiVersion: v2\nname: chart\n": true,
		"apiVersion: kind.x-k8s.io/v1alpha4\nkind: Cluster\nnodes: []\n":         true,
		"apiVersion: security.istio.io/v1\nkind: PeerAuthentication\nspec: {}\n": true,
		"apiVersion: kustomize.config.k8s.io/v1beta1\nkind: Kustomization\n":     true,
		serviceYAML: false,
	} {
		log, err := loadBesideAllow(text)
		if err != nil {
			t.Errorf("Load() with %q: %v", text, err)
		}
		if strings.Contains(log, "file=b.yaml") != wantLog {
			t.Errorf("Load() with %q logged %q, want b.yaml reported: %v", text, log, wantLog)
		}
	}
}

// loadBesideAllow loads a directory with a valid policy, and with text as b.yaml.
func loadBesideAllow(text string) (log string, err error) {
	var out strings.Builder
	_, err = policyfile.Options{
		FS:  fstest.MapFS{"allow.yaml": {Data: []byte(allowAllYAML)}, "b.yaml": {Data: []byte(text)}},
		For: "Service/shop/cart",
		Log: slog.New(slog.NewTextHandler(&out, nil)),
	}.Load(".")
	return out.String(), err
}

func TestDamagedConfigMapKeepsDeny(t *testing.T) {
	dir := t.TempDir()
	mount := func(deny string) {
		version := testutil.Must(os.MkdirTemp(dir, "..2026"))
		testutil.WriteFile(t, filepath.Join(version, "allow.yaml"), allowAllYAML)
		testutil.WriteFile(t, filepath.Join(version, "deny.yaml"), deny)
		testutil.NoError(t, os.Symlink(filepath.Base(version), filepath.Join(dir, "..data_tmp")))
		testutil.NoError(t, os.Rename(filepath.Join(dir, "..data_tmp"), filepath.Join(dir, "..data")))
	}
	deny := denyYAML("deny")
	mount(deny)
	for _, name := range []string{"allow.yaml", "deny.yaml"} {
		testutil.NoError(t, os.Symlink(filepath.Join("..data", name), filepath.Join(dir, name)))
	}
	synctest.Test(t, func(t *testing.T) {
		w, err := policyfile.Options{Log: discardLogger}.Watch(dir)
		testutil.NoError(t, err)
		defer w.Close()
		for _, text := range []string{"", deny[:30], "a: [", deny} {
			mount(text)
			awaitReload()
			if (w.Err() == nil) != (text == deny) || allowsAdmin(w) {
				t.Errorf("with %q, Err() = %v and /admin allowed = %v", text, w.Err(), allowsAdmin(w))
			}
		}
		testutil.NoError(t, os.Remove(filepath.Join(dir, "deny.yaml")))
		awaitReload()
		if w.Err() != nil || !allowsAdmin(w) {
			t.Errorf("without the key, Err() = %v and /admin allowed = %v, want the policy removed", w.Err(), allowsAdmin(w))
		}
	})
}

func TestAllowNothingLoadsInEverySpelling(t *testing.T) {
	const head = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: none, namespace: shop}\n"
	for _, text := range []string{
		head,
		head + "spec:\n",
		head + "spec:\r\n  # no rules\r\n",
		head + "spec: null\n",
		head + "spec: {}",
		head + "spec:\n  action:\n",
		head + "---\n" + strings.TrimSpace(serviceYAML),
		`{"apiVersion": "security.istio.io/v1", "kind": "AuthorizationPolicy", "metadata": {"name": "a", "namespace": "shop"}}`,
	} {
		chain, err := policyfile.Options{For: "Service/shop/cart"}.Parse(text)
		if err != nil {
			t.Errorf("Parse(%q): %v", text, err)
		} else if chain.Decide(&authz.Request{HTTP: true, Method: "GET", Path: "/"}).Allowed {
			t.Errorf("Parse(%q) allows a request, want it denied", text)
		}
	}
}
