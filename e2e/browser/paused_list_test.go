package browser

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
)

// centerOf returns the position of the element at selector in the viewport.
func centerOf(ctx context.Context, t *testing.T, selector string) (x, y float64) {
	t.Helper()
	element := fmt.Sprintf("document.querySelector(%q)", selector)
	waitForScript(ctx, t, element+"?.checkVisibility()")
	point := evaluateScript[[2]float64](ctx, t,
		`(box => [box.x + box.width / 2, box.y + box.height / 2])(`+element+`.getBoundingClientRect())`)
	return point[0], point[1]
}

func movePointer(x, y float64) chromedp.Action[chromedp.Void] {
	return chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, x, y)
}

func TestPausedListKeepsStatusAndSearch(t *testing.T) {
	d := startDemo(t)
	var isDown atomic.Bool
	address := stubAdmin(t, d, func(string) (string, bool) { return "", isDown.Load() })
	sendRequest(t, http.MethodPost, d.trafficURL+"/first", nil)
	sendRequest(t, http.MethodPost, d.trafficURL+"/second", nil)
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.EmulateViewport(1280, 900), chromedp.Navigate(address+"/#tab=requests"))
	runActions(ctx, t, movePointer(centerOf(ctx, t, "#requests .path")))
	waitForVisibleText(ctx, t, "#requests-paused", "Paused")
	isDown.Store(true)
	waitForText(ctx, t, "#tap", "the waypoint is unreachable")
	isDown.Store(false)
	waitForText(ctx, t, "#tap", "2 requests listed")
	waitForVisibleText(ctx, t, "#requests-paused", "Paused")

	openTab(ctx, t, "policies")
	runActions(ctx, t, movePointer(centerOf(ctx, t, "#denials .path")))
	waitForVisibleText(ctx, t, "#denials-paused", "Paused")
	setView(ctx, t, url.Values{"tab": {"policies"}, "policy-search": {"first"}})
	waitForValue(ctx, t, `[...document.querySelectorAll("#denials .path")].map(e => e.textContent)`, "POST /first")
}

func TestTapPausesListOnlyWhileCommandIsOpen(t *testing.T) {
	d := startDemo(t)
	sendRequest(t, http.MethodPost, d.trafficURL+"/first", nil)
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.EmulateViewport(390, 1200, chromedp.EmulateTouch),
		chromedp.Navigate(d.adminURL+"/#tab=requests"))
	runActions(ctx, t, chromedp.TapXY(centerOf(ctx, t, "#requests .path")))
	waitForScript(ctx, t, `document.querySelector("#requests:hover")`)
	sendRequest(t, http.MethodPost, d.trafficURL+"/second", nil)
	waitForText(ctx, t, "#requests", "/second")

	runActions(ctx, t, chromedp.TapXY(centerOf(ctx, t, "#requests summary")))
	waitForVisibleText(ctx, t, "#requests-paused", "Paused")
	sendRequest(t, http.MethodPost, d.trafficURL+"/third", nil)
	runActions(ctx, t, chromedp.TapXY(centerOf(ctx, t, "#requests summary")))
	waitForText(ctx, t, "#requests", "/third")
}
