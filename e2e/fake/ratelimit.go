package fake

import (
	"context"
	"net"
	"sync"

	ratelimitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/common/ratelimit/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
	"google.golang.org/grpc"
)

// serveRateLimit runs a rate limit service with the limits of Istio's samples:
// one request per minute for the PATH "/", and a hundred for every other path.
// The counters are never reset.
func serveRateLimit(_ *Pod, l net.Listener) {
	s := grpc.NewServer()
	servicev3.RegisterRateLimitServiceServer(s, &rateLimitService{countByPath: map[string]uint32{}})
	_ = s.Serve(l) // returns when the listener closes
}

type rateLimitService struct {
	servicev3.UnimplementedRateLimitServiceServer
	mu          sync.Mutex
	countByPath map[string]uint32
}

func (s *rateLimitService) ShouldRateLimit(
	_ context.Context, q *servicev3.RateLimitRequest,
) (*servicev3.RateLimitResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := &servicev3.RateLimitResponse{OverallCode: servicev3.RateLimitResponse_OK}
	for _, d := range q.GetDescriptors() {
		status := s.checkDescriptor(q.GetDomain(), d)
		a.Statuses = append(a.Statuses, status)
		if status.GetCode() == servicev3.RateLimitResponse_OVER_LIMIT {
			a.OverallCode = servicev3.RateLimitResponse_OVER_LIMIT
		}
	}
	return a, nil
}

func (s *rateLimitService) checkDescriptor(
	domain string, d *ratelimitv3.RateLimitDescriptor,
) *servicev3.RateLimitResponse_DescriptorStatus {
	status := &servicev3.RateLimitResponse_DescriptorStatus{Code: servicev3.RateLimitResponse_OK}
	e := d.GetEntries()
	if domain != "echo-ratelimit" || len(e) != 1 || e[0].GetKey() != "PATH" {
		return status
	}
	path, limit := e[0].GetValue(), uint32(100)
	if path == "/" {
		limit = 1
	}
	status.CurrentLimit = &servicev3.RateLimitResponse_RateLimit{
		RequestsPerUnit: limit,
		Unit:            servicev3.RateLimitResponse_RateLimit_MINUTE,
	}
	if s.countByPath[path] == limit {
		status.Code = servicev3.RateLimitResponse_OVER_LIMIT
		return status
	}
	s.countByPath[path]++
	status.LimitRemaining = limit - s.countByPath[path]
	return status
}
