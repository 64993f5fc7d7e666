package browser

import (
	"flag"
	"os"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
)

var screenshot = flag.String("screenshot", "", "file to write the README's screenshot to")

// TestScreenshot sets up the scene of the README's screenshot, with allowed,
// denied and failing requests. It saves the image if -screenshot is set.
func TestScreenshot(t *testing.T) {
	d := startDemo(t, "--traffic")
	ctx, scriptErrors := browser(t)
	do(ctx, t, chromedp.EmulateViewport(1200, 1080), colours("light"), chromedp.Navigate(d.admin))
	if *screenshot != "" {
		time.Sleep(90 * time.Second) // fills the sparklines
	}
	shows(ctx, t, "#requests", "403")
	shows(ctx, t, "#requests", "503")
	shows(ctx, t, "#problems", "payments.shop")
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
