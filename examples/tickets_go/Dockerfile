# The seller is one static program. It needs no file of raftq, and no base image.
ARG GO_IMAGE=docker.io/library/golang:1.27
FROM ${GO_IMAGE} AS build
WORKDIR /src
COPY go.mod *.go ./
RUN CGO_ENABLED=0 go build -o /tickets .

FROM scratch
COPY --from=build /tickets /tickets
USER 65532:65532
ENTRYPOINT ["/tickets"]
