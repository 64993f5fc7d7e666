package browser

import (
	"flag"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

var screenshotFile = flag.String("screenshot", "", "file to write the README's screenshot to")

// TestScreenshot sends allowed, denied and failing requests to the demo, so
// that the admin UI shows the content of the README's screenshot. It saves the
// image if -screenshot is set.
func TestScreenshot(t *testing.T) {
	// Otherwise, the UI's commands would show the binary's path.
	t.Setenv("PATH", filepath.Dir(os.Getenv("WAYPOINT_BINARY"))+string(filepath.ListSeparator)+os.Getenv("PATH"))
	d := startDemo(t, "--traffic")
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.EmulateViewport(1280, 1520), emulateColorScheme("light"), chromedp.Navigate(d.adminURL))
	if *screenshotFile != "" {
		time.Sleep(90 * time.Second) // fills the sparklines
	}
	waitForText(ctx, t, "#latest", "403")
	waitForText(ctx, t, "#latest", "503")
	waitForText(ctx, t, "#problems", "payments.shop")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
	if *screenshotFile == "" {
		return
	}
	image, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
	testutil.NoError(t, err)
	testutil.NoError(t, os.WriteFile(*screenshotFile, image, 0o600))
}
