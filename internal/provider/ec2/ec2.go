// Package ec2 creates hosts as Amazon EC2 instances. Only forestall-provider-ec2 links it,
// because of the size of the AWS SDK.
package ec2

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/ec2"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/middleware"

	"github.com/forestall/forestall/internal/provider"
)

const (
	clusterTag     = "forestall:cluster"
	environmentTag = "forestall:environment"
	hostTag        = "forestall:host"
	// requestTimeout limits each API request, so that a zone that does not respond is given up.
	requestTimeout = 20 * time.Second
)

// Call performs one action. Any error is a *provider.Error.
func Call(ctx context.Context, cfg aws.Config, r provider.Request) (out provider.Response, err error) {
	client := ec2.NewFromConfig(cfg, func(o *ec2.Options) {
		// The leader retries instead of the SDK, because it also knows when to try another subnet.
		o.Region, o.Retryer = r.EC2.Region, aws.NopRetryer{}
		o.APIOptions = append(o.APIOptions, limitDuration)
		if r.EC2.Endpoint != "" {
			o.BaseEndpoint = &r.EC2.Endpoint
		}
	})
	switch r.Action {
	case provider.Create:
		out, err = create(ctx, client, r)
	case provider.Check:
		err = check(ctx, client, r)
	case provider.List:
		out, err = list(ctx, client, r)
	default:
		err = change(ctx, client, r)
	}
	if err != nil {
		return provider.Response{}, Classify(err)
	}
	return out, nil
}

func limitDuration(stack *middleware.Stack) error {
	limit := func(ctx context.Context, in middleware.InitializeInput, next middleware.InitializeHandler) (middleware.InitializeOutput, middleware.Metadata, error) {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		return next.HandleInitialize(ctx, in)
	}
	return stack.Initialize.Add(middleware.InitializeMiddlewareFunc("RequestTimeout", limit), middleware.Before)
}

func optional(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}

// errorCode returns the code of an API error, or "".
func errorCode(err error) string {
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		return api.ErrorCode()
	}
	return ""
}

// unknownInstance is also returned for a new instance, until its ID has propagated.
const unknownInstance = "InvalidInstanceID.NotFound"

// Classify tells the leader how to respond to err.
func Classify(err error) *provider.Error {
	if known, ok := errors.AsType[*provider.Error](err); ok {
		return known
	}
	out, code := &provider.Error{Code: provider.Failed, Message: err.Error()}, errorCode(err)
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		out.Message = code + ": " + api.ErrorMessage()
	}
	switch _, throttled := retry.DefaultThrottleErrorCodes[code]; {
	case throttled:
		out.Code = provider.Throttled
	case strings.HasPrefix(code, "Insufficient"), strings.HasSuffix(code, "Exceeded"): // some have status 500
		out.Code = provider.Exhausted
	case code == unknownInstance, code == "IncorrectInstanceState", code == "RequestExpired", errors.Is(err, context.DeadlineExceeded),
		retry.IsErrorRetryables(retry.DefaultRetryables).IsErrorRetryable(err).Bool():
		out.Code = provider.Temporary
	}
	return out
}
