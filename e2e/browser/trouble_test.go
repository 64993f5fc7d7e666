package browser

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
)

// trouble is a waypoint with 60 services, of which 40 fail alike and one otherwise.
func trouble(t *testing.T) map[string]string {
	t.Helper()
	type fields map[string]any
	at := time.Now()
	var services, failures []fields
	for i := range 60 {
		host := fmt.Sprintf("team%d-api-%02d.default.svc.cluster.local", i%6, i)
		services = append(services, fields{"host": host, "endpoints": 1, "healthy": 1})
		if i < 40 {
			services[i]["endpoints"], services[i]["healthy"] = 0, 0
			failures = append(failures, fields{
				"cause": "no_endpoints", "service": host, "cluster": "outbound|80||" + host, "reason": fmt.Sprint("Service ", host, " has no endpoints"), "look_at": "Check the selector of the Service.",
				"request": "GET /", "source": "spiffe://cluster.local/ns/default/sa/sleep", "last": at, "count": 7,
			})
		}
	}
	failures = append(failures, fields{"cause": "bad_answer", "service": services[50]["host"], "reason": "invalid HTTP response from pod api-50", "last": at, "count": 3})
	text := func(v any) string {
		b, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	return map[string]string{
		"/services": text(services),
		"/top": text(fields{
			"at": at, "since": at.Add(-time.Hour), "state": "LIVE", "control": fields{"connected": true}, "failures": failures, "causes": fields{"no_endpoints": "the Service has no ready pods"},
			// One that was refused has no duration, and an older waypoint has null for it.
			"routes": []fields{{"service": services[59]["host"], "port": 80, "route": "default", "requests": 1, "errors": 0, "denied": 1, "durations": nil}}, "policies": nil,
		}),
	}
}

// Whoever is on call opens the page: each cause is one line, however many services it befalls, and the services begin on the first screen.
func TestTrouble(t *testing.T) {
	address := withAnswers(t, startDemo(t), trouble(t))
	ctx, mistakes := browser(t)
	const sideways = `document.documentElement.scrollWidth - document.documentElement.clientWidth`
	for _, c := range []struct {
		width, height int64
		scheme        string
	}{{1280, 800, "light"}, {1280, 800, "dark"}, {390, 844, "light"}, {390, 844, "dark"}} {
		do(ctx, t, chromedp.EmulateViewport(c.width, c.height), colours(c.scheme), chromedp.Navigate(address))
		shows(ctx, t, "#verdict", "41 of 60 services are failing (2 causes)")
		shows(ctx, t, "#problems", "the Service has no ready pods")
		shows(ctx, t, "#services", "team0-api-00")
		if n := evaluate[int](ctx, t, `document.querySelectorAll("#problems details").length`); n != 2 {
			t.Errorf("%d causes", n)
		}
		if top := evaluate[float64](ctx, t, `document.querySelector("#services tr").getBoundingClientRect().top`); c.width > 1000 && top > float64(c.height) {
			t.Errorf("services begin at %v", top)
		}
		if over := evaluate[int](ctx, t, sideways); over > 0 {
			t.Errorf("%d pixels wide, and %d too many", c.width, over)
		}
		picture(ctx, t, fmt.Sprintf("closed-%d-%s.png", c.width, c.scheme))
		do(ctx, t, chromedp.Click(chromedp.CSS("#problems summary")), chromedp.Click(chromedp.CSS("#services button")))
		shows(ctx, t, "#problems .names", "team3-api-39.default")
		if over := evaluate[int](ctx, t, sideways); over > 0 {
			t.Errorf("%d pixels wide and opened, and %d too many", c.width, over)
		}
		picture(ctx, t, fmt.Sprintf("open-%d-%s.png", c.width, c.scheme))
	}
	if list := mistakes(); len(list) > 0 {
		t.Errorf("scripts failed: %q", list)
	}
}

// A part that does not answer, or has less than others, is named, and takes nothing else away.
func TestMissingParts(t *testing.T) {
	answers := trouble(t)
	answers["/census"], answers["/certs"] = "", `{}`
	ctx, _ := browser(t)
	do(ctx, t, chromedp.Navigate(withAnswers(t, startDemo(t), answers)))
	shows(ctx, t, "#load-errors", "Failed to load /census?format=json: it is out of order")
	shows(ctx, t, "#verdict", "41 of 60 services are failing")
	shows(ctx, t, "#services", "team0-api-00")

	answers = map[string]string{"/services": `null`, "/top": `{"at":"2026-01-01T00:00:00Z","since":"2026-01-01T00:00:00Z"}`, "/census": `{}`, "/certs": `null`}
	do(ctx, t, chromedp.Navigate(withAnswers(t, startDemo(t), answers)))
	shows(ctx, t, "#verdict", "No failures")
	shows(ctx, t, "#more-services", "No services use this waypoint.")
}

// While figures change, what somebody has selected stays selected, and the keyboard stays where it is.
func TestTheReaderIsNotDisturbed(t *testing.T) {
	d := startDemo(t)
	ctx, _ := browser(t)
	do(ctx, t, chromedp.Navigate(d.admin))
	shows(ctx, t, "#services", "helloworld.default")
	name := evaluate[string](ctx, t, `(() => {
		const name = document.querySelector("#services button");
		name.focus();
		getSelection().selectAllChildren(name);
		return name.textContent;
	})()`)
	before := read(ctx, t, "#services")
	for range 30 {
		send(t, "GET", d.in+"/hello", nil)
	}
	for began := time.Now(); read(ctx, t, "#services") == before; time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatal("the figures do not change")
		}
	}
	if now := evaluate[string](ctx, t, `getSelection().toString() + " " + document.activeElement.textContent`); now != name+" "+name {
		t.Errorf("selected, and in focus: %q", now)
	}
}

func evaluate[T any](ctx context.Context, t *testing.T, script string) T {
	t.Helper()
	v, err := chromedp.Run(ctx, chromedp.Evaluate[T](script))
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// colours has the page shown to somebody who prefers a light or a dark one.
func colours(scheme string) chromedp.Action[chromedp.Void] {
	return chromedp.Func(func(ctx context.Context, t *chromedp.Target) error {
		_, err := cdp.Call(ctx, t, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}})
		return err
	})
}

// picture writes what the window shows into the folder that PICTURES names, for people.
func picture(ctx context.Context, t *testing.T, name string) {
	t.Helper()
	folder := os.Getenv("PICTURES")
	if folder == "" {
		return
	}
	b, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
	if err == nil {
		err = os.WriteFile(filepath.Join(folder, name), b, 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// What is wrong with the waypoint itself comes before what fails behind it, with who has to act, and is not counted among the services.
func TestTroubleOfTheWaypoint(t *testing.T) {
	const refused = `{"kind":"clients_refused","reason":"clients reject the waypoint's certificate","look_at":"Check the root certificate.","error":"bad certificate","affects":"client 10.0.0.7","serves":"nobody","since":"2026-01-01T00:00:00Z"}`
	answers := map[string]string{"/top": `{"at":"2026-01-01T00:01:00Z","since":"2026-01-01T00:00:00Z","state":"LIVE","control":{"connected":true},"problems":[` + refused + `]}`}
	address := withAnswers(t, startDemo(t), answers)
	ctx, mistakes := browser(t)
	do(ctx, t, chromedp.Navigate(address))
	shows(ctx, t, "#verdict", "No services are failing, but the waypoint has a problem")
	do(ctx, t, chromedp.Click(chromedp.CSS("#problems summary")))
	for _, text := range []string{"clients reject the waypoint's certificate", "Check the root certificate.", "client 10.0.0.7", "Since "} {
		shows(ctx, t, "#problems", text)
	}
	picture(ctx, t, "waypoint.png")
	if list := mistakes(); len(list) > 0 {
		t.Errorf("scripts failed: %q", list)
	}
}

// The page shows how many replicas "waypoint dashboard" covers.
func TestReplicaCoverage(t *testing.T) {
	address := withAnswers(t, startDemo(t), map[string]string{
		"/top": `{"state": "LIVE", "replicas": {"covered": 2, "total": 3, "missing": [{"pod": "a", "reason": "starting"}]}}`,
	})
	ctx, mistakes := browser(t)
	do(ctx, t, chromedp.Navigate(address))
	shows(ctx, t, "#facts", "! 2 of 3 replicas")
	if errs := mistakes(); len(errs) > 0 {
		t.Errorf("script errors: %q", errs)
	}
}
