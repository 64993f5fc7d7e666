package extproc

import (
	"context"
	"fmt"
	"net/http"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// sendOverHTTP sends q to a processor that is configured with http_service, and
// queues its response. q is sent as JSON in the body of a POST request, and the
// response body is JSON too.
func (se *session) sendOverHTTP(q *procRequest) error {
	body, err := protojson.Marshal(q)
	if err != nil {
		return fmt.Errorf("%w: %w", rpc.ErrUnsendable, err)
	}
	ctx, cancel := context.WithTimeout(se.ctx, max(se.parentFilter.messageTimeout, 1))
	defer cancel()
	h := &message.Head{
		Method:    http.MethodPost,
		Scheme:    "http",
		Authority: se.httpService.Authority,
		Path:      se.httpService.Path,
	}
	h.Fields.CopyFrom(&se.traceHeaders)
	h.Fields.AppendByID(header.ContentType, "application/json")
	se.parentFilter.incCounter("stream_msgs_sent")
	head, text, err := rpc.DoHTTP(ctx, se.parentFilter.Clusters, se.httpService.Cluster, h, body)
	if err == nil && head.Status != http.StatusOK {
		err = fmt.Errorf("cluster %q: HTTP status %d", se.httpService.Cluster, head.Status)
	}
	a := &procResponse{}
	if err == nil {
		err = protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(text, a)
	}
	switch {
	case ctx.Err() != nil && se.ctx.Err() == nil:
		return errMessageTimeout
	case err != nil:
		se.parentFilter.incCounter("http_not_ok_resp_received")
		return err
	}
	se.enqueueResponse(a)
	return nil
}
