// The conformance suite of Durable Streams, as a file for vitest. Its own command line finds no tests.
import { runConformanceTests } from "@durable-streams/server-conformance-tests";

runConformanceTests({ baseUrl: process.env.STREAMS_URL });
