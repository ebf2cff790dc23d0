"""Imports the optional `prometheus_client` in one place, so that the ImportError can name the `metrics` extra."""

try:
    from prometheus_client import REGISTRY as REGISTRY
    from prometheus_client.core import CounterMetricFamily as CounterMetricFamily
    from prometheus_client.core import GaugeMetricFamily as GaugeMetricFamily
    from prometheus_client.core import HistogramMetricFamily as HistogramMetricFamily
    from prometheus_client.core import Metric as Metric
    from prometheus_client.exposition import choose_encoder as choose_encoder
    from prometheus_client.exposition import gzip_accepted as gzip_accepted
    from prometheus_client.multiprocess import MultiProcessCollector as MultiProcessCollector
except ModuleNotFoundError as missing:
    raise ImportError(
        "metrics for Prometheus need the package prometheus-client: pip install 'peercore[metrics]'"
    ) from missing
