# The image holds only the static server binary and its licences. ./build-image prepares the files that are copied here.
FROM scratch
COPY usr /usr
# A cluster node keeps its ID and votes here.
COPY --chown=10001:10001 var/lib/fulmar /var/lib/fulmar
ENV PATH=/usr/bin FULMAR_BIND=0.0.0.0
USER 10001:10001
WORKDIR /var/lib/fulmar
# RESP, replica reads, HTTP, the node-to-node protocol, and RESP for cluster clients.
EXPOSE 6379 6380 8379 16379 16379/udp 16380
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=10s CMD ["fulmar", "ping"]
ENTRYPOINT ["fulmar"]
CMD ["serve"]
