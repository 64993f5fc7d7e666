package cli

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
)

// allowedDebugPorts are the ports that "waypoint request" can send to. They
// match the ports that pilot-agent allows.
var allowedDebugPorts = map[int]bool{15000: true, 15020: true, 15021: true, 15004: true}

func newAdminRequestCommand() *cobra.Command {
	var port int
	c := &cobra.Command{
		Use:   "request METHOD PATH [BODY]",
		Short: "Send an HTTP request to the local waypoint's admin port",
		Args:  cobra.RangeArgs(2, 3),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !allowedDebugPorts[port] {
				return usageError{fmt.Errorf("invalid --debug-port %d: must be 15000, 15020, 15021 or 15004", port)}
			}
			body := ""
			if len(args) == 3 {
				body = args[2]
			}
			return sendAdminRequest(cmd.Context(), cmd.OutOrStdout(), fmt.Sprintf("http://localhost:%d", port),
				args[0], args[1], body)
		},
	}
	c.Flags().IntVar(&port, "debug-port", 15000, "local port to send the request to: 15000, 15020, 15021 or 15004")
	complete.FlagValues(c, "debug-port", "15000", "15020", "15021", "15004")
	return c
}

// requestTimeout is the timeout of "waypoint request". It matches pilot-agent's
// timeout.
const requestTimeout = 60 * time.Second

// sendAdminRequest sends an HTTP request to base+path and writes the response
// body to out. As in pilot-agent, a status of 400 or above is an error, except
// for 404.
func sendAdminRequest(ctx context.Context, out io.Writer, base, method, path, body string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, strings.ToUpper(method), base+"/"+strings.TrimPrefix(path, "/"),
		strings.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return fmt.Errorf("cannot reach the waypoint (run this command inside its pod): %w", err)
	}
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	if resp.StatusCode > 399 && resp.StatusCode != http.StatusNotFound {
		return fmt.Errorf("received unsuccessful status code %v: %v", resp.StatusCode, string(b))
	}
	_, err = fmt.Fprintln(out, string(b))
	return err
}
