package browser

import (
	"flag"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
)

var screenshot = flag.String("screenshot", "", "file to write the README's screenshot to")

// TestScreenshot sets up the scene of the README's screenshot, with allowed,
// denied and failing requests. It saves the image if -screenshot is set.
func TestScreenshot(t *testing.T) {
	d := startDemo(t, "-f", "testdata/shop.yaml")
	ctx, scriptErrors := browser(t)
	do(ctx, t, chromedp.EmulateViewport(1200, 1051), colours("light"), chromedp.Navigate(d.admin))
	shows(ctx, t, "#tap", "Waiting")

	sendRound := func() {
		for _, r := range []struct{ method, service, path string }{
			{http.MethodGet, "catalog.shop", "/products"},
			{http.MethodGet, "orders.shop", "/orders/42"},
			{http.MethodPost, "cart.shop", "/cart"},
			{http.MethodGet, "cart.shop", "/cart"},
		} {
			send(t, r.method, d.in+r.path, http.Header{"X-Demo-To": {r.service}, "X-Demo-As": {"web/frontend"}})
		}
	}
	sendRound()
	// The UI derives rates from consecutive polls, so the traffic for the image
	// must span several of them.
	for i := 0; *screenshot != "" && i < 25; i++ {
		sendRound()
		time.Sleep(200 * time.Millisecond)
	}
	shows(ctx, t, "#requests", "403")
	shows(ctx, t, "#requests", "503")
	shows(ctx, t, "#problems", "orders.shop")
	do(ctx, t, chromedp.Click(chromedp.CSS("#problems summary")))
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors: %q", list)
	}
	if *screenshot == "" {
		return
	}
	image, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(*screenshot, image, 0o600); err != nil {
		t.Fatal(err)
	}
}
