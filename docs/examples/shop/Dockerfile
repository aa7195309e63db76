FROM busybox
COPY --chmod=755 index.cgi /www/cgi-bin/
EXPOSE 80
CMD ["httpd", "-f", "-h", "/www"]
